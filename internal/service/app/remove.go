package app

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

const (
	// stopPoll is the pause between two looks at a service that is stopping.
	stopPoll = 250 * time.Millisecond
	// stopMargin is how long a service may take to stop beyond its grace periods, until the wait ends.
	stopMargin = 2 * time.Minute
)

// Stop scales an application's services to zero, each before its dependencies, and waits for them.
func (u User) Stop(ctx context.Context, a *App) error {
	for rest := a.Services; len(rest) > 0; {
		var wave []*api.Service
		wave, rest = unneeded(rest)
		for _, s := range wave {
			if s.State == "removing" {
				continue
			}
			if _, err := u.Daemon.Services.Scale(ctx, &api.ScaleServiceRequest{Name: s.Name}); err != nil {
				return err
			}
		}
		if err := u.await(ctx, wave, "stopped"); err != nil {
			return err
		}
	}
	return nil
}

// unneeded separates the services on which no other depends. Rollbacks can leave a cycle, which goes as a whole.
func unneeded(services []*api.Service) (free, rest []*api.Service) {
	needed := map[string]bool{}
	for _, s := range services {
		for _, d := range s.Spec.DependsOn {
			needed[d.Service] = true
		}
	}
	for _, s := range services {
		if needed[s.Name] {
			rest = append(rest, s)
		} else {
			free = append(free, s)
		}
	}
	if len(free) == 0 {
		return rest, nil
	}
	return free, rest
}

// await waits until services have a state, or are gone.
func (u User) await(ctx context.Context, services []*api.Service, state string) error {
	for _, s := range services {
		for end := time.Now().Add(stopMargin + 2*s.Spec.Grace.AsDuration()); ; {
			resp, err := u.Daemon.Services.List(ctx, &api.ListServicesRequest{Name: s.Name})
			if errs.Has(err, errs.NotFound) || err == nil && !resp.Stale && resp.Services[0].State == state {
				break
			}
			switch {
			case err != nil && !stateclient.Retryable(err):
				return err
			case time.Now().After(end):
				return errs.E(errs.Busy, "", "", "service %s has not stopped yet", s.Name).WithRemedy("unum service list %s, and then repeat this command", s.Name)
			case !clock.Sleep(ctx, stopPoll):
				return errs.E(errs.Interrupted, "", "", "interrupted")
			}
		}
	}
	return nil
}

func (u User) removeServices(ctx context.Context, services []*api.Service) error {
	for _, s := range services {
		if _, err := u.Daemon.Services.Remove(ctx, &api.ServiceName{Name: s.Name}); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	return u.await(ctx, services, "")
}

// Volumes returns the sorted names of the volumes that an application mounts.
func (a *App) Volumes() (names []string) {
	for _, s := range a.Services {
		names = append(names, s.Volumes...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// OwnVolumes returns those that the files declare as their own, and the anonymous ones. That excludes the volume of
// the relative paths, which Docker would not delete either.
func (a *App) OwnVolumes() []string {
	return slices.DeleteFunc(a.Volumes(), func(name string) bool {
		return !slices.Contains(a.Source.GetVolumes(), name) && slices.ContainsFunc(a.Services, func(s *api.Service) bool {
			named, err := mounts.ParseAll(s.Spec.Mounts)
			return err != nil || slices.Contains(mounts.Volumes(named), name)
		})
	})
}

// Remove stops and forgets an application. With volumes it also deletes the application's own, and returns their names.
func (u User) Remove(ctx context.Context, a *App, volumes bool) (deleted []string, _ error) {
	owner := ""
	if a.UID != u.UID {
		if owner = a.Services[0].Owner; volumes { // the names would mean the caller's volumes
			return nil, errs.E(errs.Permission, "", "", "only the owner of application %s may delete its volumes", a.Name)
		}
	}
	if err := u.Stop(ctx, a); err != nil {
		return nil, err
	}
	if err := u.removeServices(ctx, a.Services); err != nil {
		return nil, err
	}
	if err := u.pruneSecrets(ctx, a.Name, owner); err != nil || !volumes {
		return nil, err
	}
	if _, err := u.Daemon.Images.RemoveVolumes(ctx, &api.RemoveVolumesRequest{Names: a.OwnVolumes()}); err != nil {
		return nil, errs.Wrap(err, "the application is removed, but cannot delete its volumes", "")
	}
	return a.OwnVolumes(), nil
}
