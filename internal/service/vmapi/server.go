// Package vmapi serves the VMs service of the control API on storage nodes. A virtual machine is a service with at
// most one replica, so package serviceapi checks the caller's rights and records each change, and the controller carries
// it out. A change that is recorded goes on if its caller leaves.
package vmapi

import (
	"cmp"
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/serviceapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// watchEvery is the pause between two looks at a machine that is changing.
	watchEvery = 100 * time.Millisecond
	// waitLimit bounds the wait for a change, beyond the guest's grace period. It exceeds a failover.
	waitLimit = time.Minute
)

// Config holds the dependencies of a Server.
type Config struct {
	Self      ids.Node
	RPC       proto.RPC
	State     *stateclient.Client
	Callers   serviceapi.Callers
	Services  *serviceapi.Server
	Home      *home.Home
	Manager   *agent.Manager
	Addresses *ipam.Allocator

	Files   *inproc.Tree
	Mount   string
	Session func(ids.Volume) bool // reports whether it is a session volume
}

// Server implements api.VMsServer.
type Server struct {
	api.UnimplementedVMsServer
	cfg Config
}

// New creates the Server and registers its handlers for other nodes.
func New(cfg Config) *Server {
	sv := &Server{cfg: cfg}
	cfg.RPC.Handle(methodAccelerator, sv.handleAccelerator)
	cfg.RPC.HandleStream(streamConsole, sv.serveConsole)
	cfg.RPC.HandleStream(streamScreen, sv.serveScreen)
	return sv
}

// Start implements api.VMsServer.
func (sv *Server) Start(ctx context.Context, req *api.StartVMRequest) (*api.VM, error) {
	var was servicestate.Service
	err := sv.cfg.Services.Change(ctx, req.Name, true, "start virtual machine", func(s *servicestate.Service) error {
		was = *s
		s.Wanted, s.Crashes = 1, 0
		forgetVersions(s)
		return nil
	})
	if err != nil {
		return nil, err
	}
	vm, failed, err := sv.awaitBoot(ctx, &was)
	if failed && was.Wanted == 0 {
		_, _ = sv.Stop(ctx, &api.StopVMRequest{Name: req.Name}) // otherwise it keeps trying, as List shows
	}
	return vm, err
}

// awaitBoot waits until the guest runs. With failed, the error is that of a start later than the record was.
func (sv *Server) awaitBoot(ctx context.Context, was *servicestate.Service) (vm *api.VM, failed bool, err error) {
	limit := waitLimit
	if len(was.Replicas) > 0 && was.Wanted == 0 { // it has yet to stop
		limit += was.Current.Grace
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, false, stateclient.NoResponse(err)
	}
	for ; ctx.Err() == nil; clock.Sleep(ctx, watchEvery) {
		s, err := sv.cfg.Services.Managed(ctx, was.Name, true)
		if err != nil {
			return nil, false, err
		}
		if s.Failure.Count != was.Failure.Count {
			return nil, true, errs.E(errs.IO, "", "", "%s", sv.failure(s))
		}
		if vm = sv.describe(ctx, s); vm.State == stateRunning || s.Wanted == 0 { // a guest may power off at once
			return vm, false, nil
		}
	}
	return nil, false, errs.E(errs.Timeout, "", "", "it has not started yet, and keeps trying: %s", cmp.Or(vm.GetWhy(), "no reason is known")).WithRemedy("unum vm list")
}

// failure explains a machine's latest failure.
func (sv *Server) failure(s *servicestate.Service) string {
	j, _ := sv.cfg.State.View().Job(s.Failure.Job) // without it, the service's record explains
	return cmp.Or(j.Text, "QEMU "+s.Failure.Why)
}

// Stop implements api.VMsServer.
func (sv *Server) Stop(ctx context.Context, req *api.StopVMRequest) (*api.StopVMResponse, error) {
	return sv.stop(ctx, req, "stop virtual machine", func(s *servicestate.Service) { s.Wanted = 0 })
}

// Remove implements api.VMsServer.
func (sv *Server) Remove(ctx context.Context, req *api.StopVMRequest) (*api.StopVMResponse, error) {
	var claims map[string]uint64
	resp, err := sv.stop(ctx, req, "remove virtual machine", func(s *servicestate.Service) {
		s.Removing = true
		claims, _ = sv.cfg.Addresses.OfService(req.Name) // later ones belong to the next machine of that name
	})
	if err == nil {
		for addr, revision := range claims {
			sv.releaseAddress(ctx, req.Name, addr, revision)
		}
	}
	return resp, err
}

// stop records a change that ends the guest, and returns when no node can run it or write its disk.
func (sv *Server) stop(ctx context.Context, req *api.StopVMRequest, act string, edit func(*servicestate.Service)) (*api.StopVMResponse, error) {
	var was servicestate.Service
	err := sv.cfg.Services.Change(ctx, req.Name, true, act, func(s *servicestate.Service) error {
		edit(s)
		was = *s
		return nil
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, was.Current.Grace+waitLimit)
	defer cancel()
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	for ; ctx.Err() == nil; clock.Sleep(ctx, watchEvery) {
		switch s, err := servicestate.Get(sv.cfg.State.View(), req.Name); {
		case errs.Has(err, errs.NotFound), err == nil && !s.Removing && (was.Removing || len(s.Replicas) == 0):
			j := sv.job(&was)
			return &api.StopVMResponse{Forced: j.Start != 0 && j.ExitCode() != 0}, nil
		case err != nil:
			return nil, err
		case s.Wanted > 0 && !s.Removing:
			return nil, errs.E(errs.Busy, "", "", "it has been started again meanwhile")
		case req.Force && len(s.Replicas) > 0 && s.Replicas[0].Retiring: // an earlier kill would count as a crash
			ask, cancel := context.WithTimeout(ctx, proto.AskTimeout)
			_ = sv.cfg.Home.Kill(ask, sv.job(&was).ID, int(syscall.SIGKILL), 0) // the next round tries again
			cancel()
		}
	}
	return nil, errs.E(errs.Timeout, "", "", "it has not stopped yet").WithRemedy("unum vm list")
}

// job returns the record of a machine's job, or the zero Job.
func (sv *Server) job(s *servicestate.Service) jobstate.Job {
	if len(s.Replicas) > 0 {
		if j, err := sv.cfg.State.View().Job(s.Replicas[0].Job); err == nil {
			return j
		}
	}
	return jobstate.Job{}
}
