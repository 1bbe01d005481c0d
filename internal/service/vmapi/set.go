package vmapi

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func stopped(s *servicestate.Service) bool { return s.Wanted == 0 && len(s.Replicas) == 0 }

// forgetVersions frees the earlier disks and ports of a machine without a guest, so no later failure rolls back to them.
func forgetVersions(s *servicestate.Service) {
	if len(s.Replicas) == 0 {
		s.Previous, s.Earlier, s.Older = nil, nil, nil
	}
}

// Set implements api.VMsServer. The change is a service's update, so the controller restarts the guest and rolls back.
func (sv *Server) Set(ctx context.Context, req *api.SetVMRequest) (*api.VM, error) {
	var was, next servicestate.Service
	err := sv.cfg.Services.Change(ctx, req.Name, true, "change virtual machine", func(s *servicestate.Service) error {
		if s.Wanted == 0 && !stopped(s) {
			return errs.E(errs.Busy, "", "", "virtual machine %q is still shutting down", s.Name)
		} else if s.Wanted > 0 && !req.Restart {
			return errs.E(errs.Busy, "", "", "virtual machine %q is not stopped", s.Name).WithRemedy("--restart, which shuts it down and boots it with the change")
		}
		was = *s
		err := sv.update(ctx, s, req)
		next = *s
		return err
	})
	if err != nil {
		return nil, err
	} else if stopped(&next) {
		return sv.describe(ctx, &next), nil
	}
	ctx, cancel := context.WithTimeout(ctx, was.Current.Grace+next.Current.HealthTimeout+waitLimit)
	defer cancel()
	return sv.awaitUpdate(ctx, &next)
}

// update gives s a new version.
func (sv *Server) update(ctx context.Context, s *servicestate.Service, req *api.SetVMRequest) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	m, err := machineOf(s)
	if err != nil {
		return err
	}
	l, err := controller.Launch(&s.Current)
	if err != nil {
		return err
	}
	owner := caller(ctx)
	if owner.UID != s.Owner { // the guest must not get an administrator's rights
		owner = inproc.Who{UID: l.UID, GID: l.GID, Groups: l.Groups}
	} else if l, err = sv.prepare(ctx, s.Name); err != nil { // with the owner's current groups
		return err
	}
	v, freed := servicestate.Version{Ports: s.Current.Ports, Grace: s.Current.Grace, Spec: s.Current.Spec}, m.Memory
	if err := sv.configure(ctx, owner, &m, &v, req); err != nil {
		return err
	}
	if err := sv.setMachine(ctx, l, &m, freed); err != nil {
		return err
	}
	v.Holds = Holds(&m)
	if sv.cfg.Services.SetLaunch(s, &v, l); caller(ctx).UID != s.Owner {
		v.Home = s.Current.Home
	}
	rollout.Update(s, v)
	forgetVersions(s)
	return nil
}

// awaitUpdate waits until the guest runs with the current version of next, or has powered off.
func (sv *Server) awaitUpdate(ctx context.Context, next *servicestate.Service) (*api.VM, error) {
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	for ; ctx.Err() == nil; clock.Sleep(ctx, watchEvery) {
		switch s, err := sv.cfg.Services.Managed(ctx, next.Name, true); {
		case err != nil:
			return nil, err
		case s.Failure.Version == next.Current.Number && s.Failure.RolledBack:
			return nil, errs.E(errs.IO, "", "", "the machine returns to its earlier settings: %s", sv.failure(s))
		case s.Failure.Version == next.Current.Number:
			return nil, errs.E(errs.IO, "", "", "the machine keeps trying to start with the new settings: %s", sv.failure(s))
		case s.Current.Number != next.Current.Number:
			return nil, errs.E(errs.Busy, "", "", "it has been changed again meanwhile")
		case s.Current.Proven || s.Wanted == 0:
			if p := sv.describe(ctx, s); p.State == stateRunning || s.Wanted == 0 {
				return p, nil
			}
		}
	}
	return nil, errs.E(errs.Timeout, "", "", "it has not restarted yet").WithRemedy("unum vm list")
}
