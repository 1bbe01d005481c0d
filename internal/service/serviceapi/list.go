package serviceapi

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// queryLimit bounds each part of a listing that needs other nodes. After it, the listing goes on without that part.
const queryLimit = 2 * time.Second

// sync reports whether the local replica could be brought up to date.
func (sv *Server) sync(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	return sv.cfg.State.Sync(ctx) == nil
}

// List implements api.ServicesServer.
func (sv *Server) List(ctx context.Context, req *api.ListServicesRequest) (*api.ListServicesResponse, error) {
	resp := &api.ListServicesResponse{Stale: !sv.sync(ctx)}
	all, err := sv.cfg.Controller.Observe(ctx, req.Name)
	if err != nil {
		return nil, err
	}
	problems := sync.OnceValue(func() map[string][]string {
		ctx, cancel := context.WithTimeout(ctx, queryLimit)
		defer cancel()
		return sv.cfg.Network.Problems(ctx)
	})
	for _, s := range all {
		if s.VM {
			continue
		}
		if req.Name != "" {
			sv.cfg.Controller.Explain(ctx, s)
		}
		private := sv.mayManage(ctx, s.Service) == nil
		p := sv.describe(s, private)
		if s.Current.Listens() {
			p.Problems = problems()[s.Name]
		}
		if req.Name != "" && req.Output && private && s.Failure.Job != 0 {
			p.Failure.Output = sv.lastOutput(ctx, s.Failure.Job)
		}
		resp.Services = append(resp.Services, p)
	}
	if req.Name != "" && len(resp.Services) == 0 && resp.Stale {
		return nil, stateclient.NoResponse(context.DeadlineExceeded)
	} else if req.Name != "" && len(resp.Services) == 0 {
		return nil, errMissing(req.Name, false)
	}
	return resp, nil
}

// Describe returns the present state of a service or a virtual machine, as the caller may see it.
func (sv *Server) Describe(ctx context.Context, s *servicestate.Service) *api.Service {
	status := &controller.Status{Service: s} // if it has gone meanwhile, its replicas are unknown
	if all, _ := sv.cfg.Controller.Observe(ctx, s.Name); len(all) == 1 {
		status = all[0]
		sv.cfg.Controller.Explain(ctx, status)
	}
	return sv.describe(status, sv.mayManage(ctx, status.Service) == nil)
}

func (sv *Server) describe(s *controller.Status, private bool) *api.Service {
	people := sv.cfg.People()
	why := func(text string) string { // it may quote the health check
		if !private {
			return ""
		}
		return api.Text(text)
	}
	p := &api.Service{Name: s.Name, Uid: people.ToLocal.Of(idmap.User, s.Owner), Owner: api.Text(people.Name(idmap.User, s.Owner)),
		Wanted: s.Wanted, Version: s.Current.Number, Spec: toAPI(&s.Current, private), Waiting: why(waiting(s))}
	if p.AwaitsDependency = s.Awaits != ""; private && s.Current.App.Name != "" {
		p.Source = describeSource(&s.Source)
	}
	p.Volumes = mounts.Volumes(mountedBy(&s.Current).Mounts)
	if s.Previous != nil {
		p.PreviousVersion = s.Previous.Number
	}
	for _, r := range s.Replicas {
		o := s.Observed[r.Job]
		replica := &api.ServiceReplica{Job: uint64(r.Job), Node: uint64(o.Node), Version: r.Version, State: replicaState(&r, o), Why: why(o.Why)}
		if r.Retiring && o.Condition != rollout.Ended {
			replica.Why = ""
		}
		if p.Replicas = append(p.Replicas, replica); replica.State == "healthy" {
			p.Healthy++
		}
	}
	if f := &s.Failure; f.Count > 0 {
		p.Failure = &api.ServiceFailure{Count: f.Count, Version: f.Version, Job: uint64(f.Job), Node: uint64(f.Node), Why: cmp.Or(why(f.Why), "failed"),
			Time: timestamppb.New(time.Unix(0, f.Time)), RolledBack: f.RolledBack}
	}
	if r := s.Restarts; r.Count > 0 {
		p.Restarts, p.RestartWhy, p.RestartTime = r.Count, cmp.Or(why(r.Why), "a replica failed or lost its node"), timestamppb.New(time.Unix(0, r.Time))
	}
	p.State = serviceState(s, p.Healthy)
	return p
}

func waiting(s *controller.Status) string {
	switch pause := rollout.Pause(s.Crashes); {
	case s.Removing:
	case s.Disabled:
		return "its user is disabled"
	case s.Awaits != "":
		return s.Awaits
	case s.Blocked != "":
		return s.Blocked
	case pause > 0 && len(s.Replicas) < s.Needed():
		return fmt.Sprintf("after %d failures in a row, the pause before the next start is %v", s.Crashes, pause)
	}
	return ""
}

func replicaState(r *servicestate.Replica, o rollout.Observation) string {
	switch c := o.Condition; {
	case r.Retiring, c >= rollout.Ended:
		return "stopping"
	case c == rollout.Waiting:
		return "waiting"
	case c == rollout.Unknown:
		return "unknown"
	case !r.Ready && !r.Unhealthy && !o.Failing:
		return "starting"
	case c == rollout.Healthy:
		return "healthy"
	}
	return "unhealthy"
}

func serviceState(s *controller.Status, healthy uint32) string {
	switch off := s.Wanted == 0 || s.Disabled; {
	case s.Removing:
		return "removing"
	case off && len(s.Replicas) > 0:
		return "stopping"
	case off:
		return "stopped"
	case s.Needed() == 0 && len(s.Replicas) > 0:
		return "stopping"
	case s.Needed() == 0 && s.Current.Run.Failed:
		return "exited"
	case s.Needed() == 0:
		return "completed"
	case rollout.Settled(s.Service) && int(healthy) == s.Needed() && !s.Current.Run.Failed:
		return "running"
	case s.Current.Failed:
		return "failed"
	case rollout.StaysUnhealthy(s.Service):
		return "unhealthy"
	case healthy < s.Wanted && rollout.HasUnhealthy(s.Service):
		return "degraded"
	case !s.Current.Proven && s.Latest == 1, s.Awaits != "" && healthy == 0:
		return "starting"
	case !s.Current.Proven, healthy >= s.Wanted:
		return "updating"
	}
	return "degraded"
}
