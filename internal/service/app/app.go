// Package app deploys, lists, stops and removes applications. An application is the set of one user's services that
// name it, and has no record of its own. Everything here uses the control API with that user's rights.
//
// Invariants:
//   - No service changes before all have been checked and all images pulled.
//   - Services are recorded without waiting, each after its dependencies. The controller orders their start.
//
// Failures: an apply that is interrupted while it records leaves the application incomplete, which List shows and
// the next apply repairs. The services that it has recorded have their dependencies.
package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// User is whoever acts on applications.
type User struct {
	Daemon *api.Client // connected as that user
	UID    uint32      // on this machine
}

// App is a deployed application.
type App struct {
	Name     string
	UID      uint32         // of the owner, on this machine
	Source   *api.AppSource // of the latest apply; nil unless the caller may manage the application
	Services []*api.Service // by name
}

// List groups services into applications, in order of name.
func List(services []*api.Service) (apps []*App) {
	for _, s := range services {
		name := s.Spec.GetApp().GetName()
		if name == "" {
			continue
		}
		i := slices.IndexFunc(apps, func(a *App) bool { return a.Name == name && a.UID == s.Uid })
		if i < 0 {
			i, apps = len(apps), append(apps, &App{Name: name, UID: s.Uid})
		}
		a := apps[i]
		if a.Services = append(a.Services, s); s.Source.GetStamp() >= a.Source.GetStamp() {
			a.Source = s.Source
		}
	}
	slices.SortFunc(apps, func(a, b *App) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.UID, b.UID)) })
	return apps
}

// Missing returns the services that the latest apply has not recorded, or that have been removed since.
func (a *App) Missing() []string {
	return slices.DeleteFunc(slices.Clone(a.Source.GetServices()), func(name string) bool {
		return slices.ContainsFunc(a.Services, func(s *api.Service) bool { return s.Name == name && s.Source.GetStamp() == a.Source.Stamp })
	})
}

// State returns the state of the service that most needs attention, or "incomplete".
func (a *App) State() string {
	has := func(state string) bool {
		return slices.ContainsFunc(a.Services, func(s *api.Service) bool { return s.State == state })
	}
	switch {
	case has("removing"):
		return "removing"
	case len(a.Missing()) > 0:
		return "incomplete"
	case has("exited"):
		return "failed"
	}
	for _, state := range []string{"failed", "unhealthy", "degraded", "starting", "updating", "stopping", "running", "completed"} {
		if has(state) {
			return state
		}
	}
	return "stopped"
}

// services returns all services as they are now.
func (u User) services(ctx context.Context) ([]*api.Service, error) {
	resp, err := u.Daemon.Services.List(ctx, &api.ListServicesRequest{})
	if resp.GetStale() {
		return nil, errs.E(errs.NoQuorum, "", "", "too few storage nodes answer").WithRemedy("unum status")
	}
	return resp.GetServices(), err
}

// Find is Choose for the services as they are now.
func (u User) Find(ctx context.Context, name string) (*App, error) {
	services, err := u.services(ctx)
	if err != nil {
		return nil, err
	}
	return u.Choose(List(services), name)
}

// FindOwned returns the application of one owner: a name, a local UID, or "" for the user.
func (u User) FindOwned(ctx context.Context, name, owner string) (*App, error) {
	services, err := u.services(ctx)
	if err != nil {
		return nil, err
	}
	owner, err = cmp.Or(owner, fmt.Sprint(u.UID)), errMissing(name)
	for _, a := range List(services) {
		if a.Name != name {
			continue
		}
		has := a.JSON().Owner
		if owner == has || owner == fmt.Sprint(a.UID) {
			return a, nil
		}
		err = errs.E(errs.NotFound, "", "", "application %s belongs to another user", name).WithRemedy("--user %s, as an administrator", has)
	}
	return nil, err
}

func errMissing(name string) error {
	return errs.E(errs.NotFound, "", "", "there is no application %.100q", name).WithRemedy("unum app list")
}

// Choose returns the user's application of a name, or else the only one.
func (u User) Choose(apps []*App, name string) (*App, error) {
	var others []*App
	for _, a := range apps {
		if a.Name == name && a.UID == u.UID {
			return a, nil
		} else if a.Name == name {
			others = append(others, a)
		}
	}
	switch len(others) {
	case 0:
		return nil, errMissing(name)
	case 1:
		return others[0], nil
	}
	return nil, errs.E(errs.Invalid, "", "", "several other users have an application %q", name).WithRemedy("run the command as its owner")
}
