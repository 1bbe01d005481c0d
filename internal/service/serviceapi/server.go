// Package serviceapi serves the Services service of the control API on storage nodes. It checks requests and the
// caller's rights, and changes what a service's record wants. Package controller does the rest.
//
// Every change is a compare-and-swap in the caller's name, so the cluster state checks the owner again and audits it.
package serviceapi

import (
	"context"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Callers acts for the caller of the control API.
type Callers interface {
	Do(context.Context, state.Command) (*state.Result, error)
	Principal(socket.Cred) (principal.Principal, principal.Proof, error)
	RequireAdmin(ctx context.Context, what string) error
}

// Network knows whether the nodes can serve ports and addresses.
type Network interface {
	CheckPorts(ctx context.Context, service string, ports []servicestate.Port) error
	CheckWebPorts(ctx context.Context, service string, v *servicestate.Version) error
	CheckAddress(ctx context.Context, service, address string) error
	CheckNodeAddress(context.Context, netip.Addr) error
	Problems(context.Context) map[string][]string
}

// Config holds the dependencies of a Server.
type Config struct {
	Self       ids.Node
	RPC        *rpc.Endpoint
	State      *stateclient.Client
	Callers    Callers
	Controller *controller.Controller
	Home       *home.Home
	Network    Network

	// MayUseHost refuses a host name that the caller may not give to a service.
	MayUseHost func(ctx context.Context, service, host string) error
	// MostMemory returns the memory of the largest node, if that is known.
	MostMemory func() (bytes uint64, known bool)
	// People returns this node's translation of user IDs.
	People func() idmap.Map
	// Resolve finds a node by its name.
	Resolve func(name string) (ids.Node, error)
	// Secure makes this node's writes to the shared file system durable.
	Secure func(ctx context.Context, since clock.Instant) error
}

// Server implements api.ServicesServer.
type Server struct {
	api.UnimplementedServicesServer
	cfg     Config
	relayed relayedCommands
}

// New creates the Server.
func New(cfg Config) *Server { return &Server{cfg: cfg} }

// changeLimit bounds a change, with its checks and the flush that precedes it.
const changeLimit = 30 * time.Second

// Create records a new service for the caller. s has the name, the wanted replicas and the first version without its
// launch specification, which l provides as from home.Home.Prepare. On success s is the new record.
func (sv *Server) Create(ctx context.Context, s *servicestate.Service, l *proto.Launch) error {
	return sv.attempt(ctx, func(ctx context.Context) error {
		v := s.Current
		s.Owner, s.Current, s.SeesClients = api.Peer(ctx).UID, servicestate.Version{}, true
		sv.SetLaunch(s, &v, l)
		rollout.Update(s, v)
		if err := sv.check(ctx, &servicestate.Service{}, s, siblings{}); err != nil {
			return err
		}
		return sv.store(ctx, "create "+noun(s.VM), s)
	})
}

// Change applies edit to a service or a virtual machine that the caller may manage. It may call edit more than once.
// act names the change in the audit log.
func (sv *Server) Change(ctx context.Context, name string, vm bool, act string, edit func(*servicestate.Service) error) error {
	return sv.attempt(ctx, func(ctx context.Context) error {
		was, err := sv.Managed(ctx, name, vm)
		if err != nil {
			return err
		}
		s := was.Clone()
		if err := edit(s); err != nil {
			return err
		}
		if err := sv.check(ctx, was, s, siblings{}); err != nil {
			return err
		}
		return sv.store(ctx, act, s)
	})
}

// attempt calls f with an up-to-date replica, and again if the record has changed meanwhile.
func (sv *Server) attempt(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, changeLimit)
	defer cancel()
	for {
		if err := sv.cfg.State.Sync(ctx); err != nil {
			return stateclient.NoResponse(err)
		}
		if err := f(ctx); !errs.Has(err, errs.Stale) || ctx.Err() != nil {
			return err
		}
	}
}

func (sv *Server) store(ctx context.Context, act string, s *servicestate.Service) error {
	res, err := sv.cfg.Callers.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: s.Object(), Act: act}))
	if err == nil {
		s.Mod = res.Mod
	}
	return err
}

// Managed returns a service or a virtual machine from the local replica, if the caller may manage it.
func (sv *Server) Managed(ctx context.Context, name string, vm bool) (*servicestate.Service, error) {
	s, err := servicestate.Get(sv.cfg.State.View(), name)
	switch {
	case errs.Has(err, errs.NotFound):
		return nil, errMissing(name, vm)
	case err != nil:
		return nil, err
	case s.VM != vm:
		return nil, errs.E(errs.Invalid, "", "", "%q is a %s, not a %s", name, noun(s.VM), noun(vm))
	}
	return s, sv.mayManage(ctx, s)
}

func (sv *Server) mayManage(ctx context.Context, s *servicestate.Service) error {
	who, _, err := sv.cfg.Callers.Principal(api.Peer(ctx))
	if err != nil {
		return err
	}
	rights, err := sv.cfg.State.View().Rights(who)
	if err == nil && !rights.MayManage(s.Owner) {
		return errs.E(errs.Permission, "", "", "%s %q belongs to another user", noun(s.VM), s.Name)
	}
	return err
}

func errMissing(name string, vm bool) error {
	return errs.E(errs.NotFound, "", "", "there is no %s %q", noun(vm), state.Cut(name, state.MaxText))
}

func noun(vm bool) string {
	if vm {
		return "virtual machine"
	}
	return "service"
}

// change is Change for a method of this API.
func (sv *Server) change(ctx context.Context, name, act string, edit func(*servicestate.Service) error) (resp *api.ServiceChange, err error) {
	err = sv.Change(ctx, name, false, act, func(s *servicestate.Service) error {
		err := edit(s)
		resp = &api.ServiceChange{Version: s.Current.Number, Failures: s.Failure.Count}
		return err
	})
	return resp, err
}

// Scale implements api.ServicesServer.
func (sv *Server) Scale(ctx context.Context, req *api.ScaleServiceRequest) (*api.ServiceChange, error) {
	return sv.change(ctx, req.Name, "scale service", func(s *servicestate.Service) error {
		if s.Wanted > 0 {
			s.Resume = new(s.Wanted)
		}
		s.Wanted, s.Crashes = req.Replicas, 0
		s.Current.Run = servicestate.Run{Released: s.Current.Run.Released && s.Wanted > 0}
		return nil
	})
}

// Rollback implements api.ServicesServer.
func (sv *Server) Rollback(ctx context.Context, req *api.ServiceName) (*api.ServiceChange, error) {
	return sv.change(ctx, req.Name, "roll back service", func(s *servicestate.Service) error {
		if !rollout.Rollback(s) {
			return errs.E(errs.NotFound, "", "", "service %q has no previous version", s.Name)
		}
		return nil
	})
}

// Remove implements api.ServicesServer.
func (sv *Server) Remove(ctx context.Context, req *api.ServiceName) (*api.ServiceChange, error) {
	return sv.change(ctx, req.Name, "remove service", func(s *servicestate.Service) error {
		s.Removing = true
		return nil
	})
}
