package datapolicy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// Server implements the DataPolicy service of the control API.
type Server struct {
	api.UnimplementedDataPolicyServer
	State   *stateclient.Client
	Catalog *catalog.Catalog
	Callers interface {
		RequireAdmin(ctx context.Context, what string) error
		Do(context.Context, state.Command) (*state.Result, error)
	}
	Sites func() []Subject
}

func (s *Server) begin(ctx context.Context, act string) (Rules, error) {
	if err := s.Callers.RequireAdmin(ctx, act); err != nil {
		return Rules{}, err
	}
	if err := s.State.Sync(ctx); err != nil {
		return Rules{}, stateclient.NoResponse(err)
	}
	return Rules{View: s.State.View()}, nil
}

// subjects returns all that exist, by name.
func (s *Server) subjects(v state.View) (map[string]Subject, error) {
	all, list := map[string]Subject{}, append(s.Sites(), Console)
	members, err1 := v.Members()
	for _, m := range members {
		if m.State.Belongs() {
			list = append(list, Node(m))
		}
	}
	tokens, err2 := v.Tokens()
	for _, t := range tokens {
		list = append(list, Token(t.ID))
	}
	shares, err3 := v.Shares()
	for _, x := range shares {
		list = append(list, Share(x.Name, x.ID))
	}
	stored, err4 := v.Objects(state.EndorsementObject)
	for _, o := range stored {
		if e, err := endorsements.Decode(o); err == nil && strings.HasPrefix(e.Value.Subject.Name, backupPrefix) {
			list = append(list, e.Value.Subject)
		}
	}
	for _, subject := range list {
		all[subject.Name] = subject
	}
	return all, errors.Join(err1, err2, err3, err4)
}

func (s *Server) resolve(v state.View, name string) (Subject, error) {
	if destination, ok := strings.CutPrefix(name, backupPrefix); ok && strings.Trim(destination, "/") != "" {
		return backup(destination), nil
	}
	all, err := s.subjects(v)
	_, notID := ids.ParseNode(name)
	if _, exists := all[name]; !exists || notID == nil {
		if node, err := s.Catalog.ByName(name); err == nil {
			name = node.String()
		} else if errs.Has(err, errs.Invalid) {
			return Subject{}, err
		}
	}
	if subject, exists := all[name]; exists || err != nil {
		return subject, err
	}
	return Subject{}, errs.E(errs.NotFound, "", "", "there is no such node, token, site or share").WithRemedy("unum endorse --help")
}

// Endorse replaces a subject's labels.
func (s *Server) Endorse(ctx context.Context, req *api.Endorsement) (_ *api.Endorsement, err error) {
	defer func() { err = errs.Wrap(err, "endorse", req.Subject) }()
	r, err := s.begin(ctx, "endorse labels")
	if err != nil {
		return nil, err
	}
	e := &r.proposed
	if e.Labels, err = ParseLabels(req.Labels); err != nil {
		return nil, err
	}
	if e.Subject, err = s.resolve(r.View, req.Subject); err != nil {
		return nil, err
	}
	err = r.eachRestricted(func(v state.Volume) error {
		if required := catalog.SettingsOf(v).Require; r.CheckStorage(v.Name, required) != nil && (Rules{View: r.View}).CheckStorage(v.Name, required) == nil {
			return errs.E(errs.Busy, "", "", "volume %s requires %s of every node that stores it", v.Name, required).
				WithRemedy("list those labels too; or remove the node or the requirement first")
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	was, _ := r.View.Object(state.EndorsementObject, e.Subject.objectName())
	if old, err := r.stored(e.Subject); err == nil && e.Labels != "" { // new labels do not untie a bucket from its service
		e.Endpoint = old.Value.Endpoint
	}
	change := endorsements.Put
	if e.Labels == "" && e.Subject.joinedBy == nil && was.Mod != 0 {
		change = endorsements.Delete
	}
	act := state.Cut(fmt.Sprintf("endorse %s as %s", e.Subject.Name, cmp.Or(e.Labels, "nothing")), state.MaxText)
	err = change(ctx, s.Callers.Do, act, &objects.Record[endorsement]{Name: e.Subject.objectName(), Mod: was.Mod, Value: *e})
	return &api.Endorsement{Subject: e.Subject.Name, Labels: e.Labels, Endpoint: e.Endpoint}, err
}

// List returns the subjects that have labels.
func (s *Server) List(ctx context.Context, _ *api.ListEndorsementsRequest) (*api.ListEndorsementsResponse, error) {
	r, err := s.begin(ctx, "list endorsements")
	if err != nil {
		return nil, err
	}
	out := &api.ListEndorsementsResponse{}
	all, err := s.subjects(r.View)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if labels, err := r.labels(all[name]); err != nil {
			return nil, err
		} else if labels != "" {
			stored, _ := r.stored(all[name]) // labels has read it
			out.Endorsements = append(out.Endorsements, &api.Endorsement{Subject: api.Text(name), Labels: labels, Endpoint: stored.Value.Endpoint})
		}
	}
	return out, err
}

// Check judges the destination of a backup. The root volume counts as all but the mirrors, because it has the checkpoints of their jobs.
func (s *Server) Check(ctx context.Context, req *api.CheckDestinationRequest) (*api.CheckDestinationResponse, error) {
	r, err := s.begin(ctx, "send volume")
	if err != nil {
		return nil, err
	}
	subject, err := s.bucketSubject(ctx, r, req.Destination, req.Endpoint)
	if err != nil {
		return nil, err
	}
	return &api.CheckDestinationResponse{}, r.eachRestricted(func(v state.Volume) error {
		switch {
		case req.Volume != v.Name && (req.Volume != "" && req.Volume != state.RootVolume || catalog.SettingsOf(v).Mirror.Site != ""):
			return nil
		case req.Destination == "":
			return errs.E(errs.Unauthorized, "", "", "volume %s requires %s, and the destination is unknown", v.Name, catalog.SettingsOf(v).Require).
				WithRemedy("add --to NAME, after sudo unum endorse backup:NAME LABELS")
		}
		return r.Check(subject, v)
	})
}
