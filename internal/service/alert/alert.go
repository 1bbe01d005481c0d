// Package alert sends the events about health to webhooks, commands and users, and serves the Alerts service of the control API.
//
// An alert is an object of the cluster state with its position in the history. The leader sends what follows that
// position, and then advances it. A target is stored encrypted, and never appears in an answer, an error or the log.
//
// Failures: a failed delivery is repeated. So is one whose leader dies before it has advanced the position.
package alert

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
)

// maxAlerts bounds the alerts, all of which are served at once.
const maxAlerts = 16

// prefix begins the name of an alert's object.
const prefix = "alert/"

// Config holds the dependencies of a Service.
type Config struct {
	Self     ids.Node
	Cluster  string // its ID
	Log      *slog.Logger
	Clock    clock.Clock
	Key      pki.Secret
	State    *stateclient.Client
	Callers  owned.Callers
	History  *events.Log
	Recorder *events.Recorder

	NodeName   func(ids.Node) string
	HasQuorum  func() bool
	LiveStores func() []ids.Node

	// FindUser returns the cluster UID to which Notify sends a notice, once for each key.
	FindUser func(ctx context.Context, name string) (uint32, error)
	Notify   func(ctx context.Context, uid uint32, key, text string) error
}

// Service implements api.AlertsServer, and delivers.
type Service struct {
	api.UnimplementedAlertsServer
	cfg Config
}

// New creates the Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// record is the value of an alert's object.
type record struct {
	Sealed  []byte `cbor:"1,keyasint"`           // the target
	Seq     uint64 `cbor:"2,keyasint,omitempty"` // of the last event that was delivered
	Sent    int64  `cbor:"3,keyasint,omitempty"` // Unix seconds
	Problem string `cbor:"4,keyasint,omitempty"`
}

// alert is a record with the name and revision of its object.
type alert = objects.Record[record]

var store = objects.Store[record]{Kind: state.AlertObject, ReadOp: "read"}

// nameOf returns the name by which users know an alert.
func nameOf(a *alert) string { return strings.TrimPrefix(a.Name, prefix) }

// admit returns the caller's UID and the current alerts, if the caller is an administrator.
func (s *Service) admit(ctx context.Context) (uint32, []alert, error) {
	uid, rights, err := owned.Store{State: s.cfg.State, Callers: s.cfg.Callers}.Caller(ctx)
	if err != nil {
		return 0, nil, err
	}
	if !rights.Admin() {
		return 0, nil, errs.E(errs.Permission, "", "", "only an administrator may manage alerts")
	}
	all, err := store.List(s.cfg.State.View())
	return uid, all, err
}

func (s *Service) find(ctx context.Context, name string) (*alert, error) {
	if err := owned.CheckName(name); err != nil {
		return nil, err
	}
	_, all, err := s.admit(ctx)
	if err != nil {
		return nil, err
	}
	for i := range all {
		if nameOf(&all[i]) == name {
			return &all[i], nil
		}
	}
	return nil, errs.E(errs.NotFound, "", "", "there is no alert %s", name).WithRemedy("unum alert list")
}

// Add implements api.AlertsServer.
func (s *Service) Add(ctx context.Context, req *api.AddAlertRequest) (*api.AlertResponse, error) {
	t := target{URL: string(req.Url), Command: string(req.Command), User: req.Recipient}
	uid, all, err := s.admit(ctx)
	if err := cmp.Or(err, owned.CheckName(req.Name), t.check()); err != nil {
		return nil, err
	}
	if t.User != "" {
		if t.UID, err = s.cfg.FindUser(ctx, t.User); err != nil {
			return nil, err
		}
	}
	ring, err := s.cfg.History.Read(events.Health)
	switch {
	case err != nil:
		return nil, err
	case t.Command != "" && uid != 0:
		return nil, errs.E(errs.Permission, "", "", "only root may add a command, because it runs as root")
	case len(all) >= maxAlerts:
		return nil, errs.E(errs.NoSpace, "", "", "the cluster has %d alerts, which is the limit", len(all))
	}
	a := alert{Name: prefix + req.Name, Value: record{Seq: ring.Seq, Sealed: t.seal(s.cfg.Key, req.Name)}}
	if err = store.Put(ctx, s.cfg.Callers.Do, "add alert", &a); errs.Has(err, errs.Exists) {
		err = errs.E(errs.Exists, "", "", "alert %s exists", req.Name).WithRemedy("unum alert remove %s", req.Name)
	}
	return &api.AlertResponse{}, err
}

// List implements api.AlertsServer.
func (s *Service) List(ctx context.Context, _ *api.ListAlertsRequest) (*api.ListAlertsResponse, error) {
	_, all, err := s.admit(ctx)
	if err != nil {
		return nil, err
	}
	ring, err := s.cfg.History.Read(events.Health)
	resp := &api.ListAlertsResponse{}
	for _, stored := range all {
		r := stored.Value
		t, err := targetOf(&stored, s.cfg.Key)
		if err != nil {
			r.Problem = errs.Line(err)
		}
		a := &api.Alert{Name: nameOf(&stored), Host: api.Text(t.host()), Recipient: api.Text(t.User), Waiting: uint64(len(ring.After(r.Seq))), Problem: api.Text(r.Problem)}
		if r.Sent != 0 {
			a.Sent = &timestamppb.Timestamp{Seconds: r.Sent}
		}
		resp.Alerts = append(resp.Alerts, a)
	}
	return resp, err
}

// Remove implements api.AlertsServer.
func (s *Service) Remove(ctx context.Context, req *api.AlertRequest) (*api.AlertResponse, error) {
	return &api.AlertResponse{}, objects.Retry(ctx, s.cfg.Callers.Do, func() (*state.ObjectChange, error) {
		a, err := s.find(ctx, req.Name)
		if err != nil {
			return nil, err
		}
		return &state.ObjectChange{Object: store.Encode(a), Delete: true, Act: "remove alert"}, nil
	})
}

// Test implements api.AlertsServer.
func (s *Service) Test(ctx context.Context, req *api.AlertRequest) (*api.AlertResponse, error) {
	a, err := s.find(ctx, req.Name)
	if err != nil {
		return nil, err
	}
	var b events.Batch
	b.Add(events.Event{Kind: "test", Time: s.cfg.Clock.Wall().UnixNano(), Node: s.cfg.Self, Text: "this is a test of the alert " + nameOf(a)})
	return &api.AlertResponse{}, s.send(ctx, a, b)
}

func (s *Service) send(ctx context.Context, a *alert, list []events.Event) error {
	t, err := targetOf(a, s.cfg.Key)
	if err != nil {
		return err
	}
	sender := s.cfg.NodeName(s.cfg.Self)
	if t.User != "" {
		return s.cfg.Notify(ctx, t.UID, fmt.Sprintf("alert-%s-%x", nameOf(a), sha256.Sum256(wire.MustMarshal(list))), compose(s.cfg.Cluster, sender, list, maxEvents).plain)
	}
	return t.sendEvents(ctx, s.cfg.Cluster, sender, list)
}
