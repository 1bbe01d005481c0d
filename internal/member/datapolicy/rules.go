package datapolicy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// Subject is something that could receive files.
type Subject struct {
	Name     string `cbor:"1,keyasint"`           // as in unum endorse
	Identity string `cbor:"2,keyasint,omitempty"` // tells it from an earlier one of that name
	joinedBy *state.TokenID
}

// Node has the labels of its token until it gets its own.
func Node(m state.Member) Subject { return Subject{Name: m.ID.String(), joinedBy: &m.Token} }

// Token stands for the machines that join with it.
func Token(id state.TokenID) Subject {
	return Subject{Name: fmt.Sprintf("token:%x", id[:4]), Identity: hex.EncodeToString(id[:])}
}

// Site is a linked site.
func Site(name, tag string) Subject { return Subject{Name: "site:" + name, Identity: tag} }

// Share stands for the clients of a share.
func Share(name string, id uint64) Subject {
	return Subject{Name: "share:" + name, Identity: fmt.Sprint(id)}
}

// Console stands for the browsers that use the console.
var Console = Subject{Name: "console"}

const backupPrefix = "backup:"

func backup(destination string) Subject {
	if path.IsAbs(destination) {
		destination = path.Clean(destination)
	}
	return Subject{Name: backupPrefix + strings.TrimRight(destination, "/")}
}

func (s Subject) objectName() string {
	hash := sha256.Sum256([]byte(s.Name))
	return hex.EncodeToString(hash[:16])
}

// endorsement is the value of a state.EndorsementObject.
type endorsement struct {
	Subject Subject `cbor:"1,keyasint"`
	Labels  string  `cbor:"2,keyasint,omitempty"`
	// Endpoint is the service at which a subject backup:s3://... was first used. See bucketSubject.
	Endpoint string `cbor:"3,keyasint,omitempty"`
}

var endorsements = objects.Store[endorsement]{Kind: state.EndorsementObject}

// Rules judges by a view of the cluster state.
type Rules struct {
	View     state.View
	proposed endorsement // counts as stored
}

// stored returns the endorsement under a subject's name, or a zero record.
func (r Rules) stored(s Subject) (objects.Record[endorsement], error) {
	o, err := r.View.Object(state.EndorsementObject, s.objectName())
	if err == nil && o.Owner == 0 { // release 0.3 let users store objects of any kind
		return endorsements.Decode(o)
	} else if errs.Has(err, errs.NotFound) {
		err = nil
	}
	return objects.Record[endorsement]{}, err
}

func (r Rules) labels(s Subject) (string, error) {
	e := r.proposed
	if e.Subject.Name != s.Name {
		stored, err := r.stored(s)
		if err != nil {
			return "", err
		}
		e = stored.Value
	}
	switch {
	case e.Subject.Name == s.Name && e.Subject.Identity == s.Identity:
		return e.Labels, nil
	case s.joinedBy != nil:
		return r.labels(Token(*s.joinedBy))
	}
	return "", nil
}

// Check refuses a subject, with class Unauthorized, that may not have a volume's files.
func (r Rules) Check(s Subject, v state.Volume) error {
	return r.check(s, v.Name, catalog.SettingsOf(v).Require)
}

func (r Rules) check(s Subject, volume, required string) error {
	if required == "" {
		return nil
	}
	endorsed, err := r.labels(s)
	if missing := lacking(required, endorsed); err == nil && missing != "" {
		return errs.E(errs.Unauthorized, "", "", "volume %s requires %s, which is not endorsed for %s", cmp.Or(volume, state.RootVolume), missing, s.Name).
			WithRemedy("if it is true: sudo unum endorse %s %s", s.Name, Merge(endorsed, missing))
	}
	return err
}

// CheckAll is Check for every volume.
func (r Rules) CheckAll(s Subject) error {
	return r.eachRestricted(func(v state.Volume) error { return r.Check(s, v) })
}

func (r Rules) eachRestricted(f func(state.Volume) error) error {
	all, err := r.View.Volumes()
	for _, v := range catalog.WithRoot(all) {
		if err == nil && catalog.SettingsOf(v).Require != "" {
			err = f(v)
		}
	}
	return err
}

// CheckStorage refuses a requirement that the cluster itself does not meet.
func (r Rules) CheckStorage(volume, required string) error {
	members, err := r.View.Members()
	for _, m := range members {
		if err == nil && m.State.Belongs() && m.Role != state.RoleClient {
			err = r.check(Node(m), volume, required)
		}
	}
	return err
}

// CheckJoin refuses a machine that would receive the logs of volumes whose requirements its token does not meet.
func (r Rules) CheckJoin(add *state.AddMember) error {
	tokens, err := r.View.Tokens()
	for _, t := range tokens {
		if t.ID == add.Token && cmp.Or(add.Role, t.Role) != state.RoleClient {
			return r.CheckAll(Token(t.ID))
		}
	}
	return err
}

// Guard is Rules.Check for the paths of single requests. It reads the cluster state only for a volume with a requirement.
type Guard struct {
	State   *stateclient.Client
	Catalog *catalog.Catalog
}

// Check fails with class Unavailable for a volume that this node does not know yet.
func (g Guard) Check(s Subject, id ids.Volume) error {
	v, known := g.Catalog.Volume(id)
	if id == 0 {
		v = g.Catalog.RootVolume()
	} else if !known {
		var err error
		if v, err = g.State.View().Volume(id); err != nil && !g.Catalog.Deleted(id) {
			return errs.E(errs.Unavailable, "", "", "volume %d is not known here yet", id)
		}
	}
	if required := catalog.SettingsOf(v).Require; required != "" {
		return Rules{View: g.State.View()}.check(s, v.Name, required)
	}
	return nil
}

// For binds Check to a subject.
func (g Guard) For(s Subject) func(ids.Volume) error {
	return func(v ids.Volume) error { return g.Check(s, v) }
}

// CheckCaller judges the laptop or browser behind a call of the control API, if there is one.
func (g Guard) CheckCaller(ctx context.Context, v ids.Volume) error {
	switch caller := api.LocalPeer(ctx); {
	case caller.Console:
		return g.Check(Console, v)
	case caller.Client != 0:
		m, _ := g.Catalog.Lookup(caller.Client)
		return g.Check(Node(m), v)
	}
	return nil
}
