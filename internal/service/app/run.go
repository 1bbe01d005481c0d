package app

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// PrepareRun returns the name in the cluster of an application's service, for Services.Run. With dependencies it starts
// those of them that are stopped or have failed.
func (u User) PrepareRun(ctx context.Context, name, service string, dependencies bool) (string, error) {
	a, err := u.Find(ctx, name)
	if err != nil {
		return "", err
	}
	if a.UID != u.UID && u.UID != 0 { // an administrator could start the dependencies, but not run the command
		return "", errs.E(errs.Permission, "", "", "application %s belongs to another user", a.Name)
	}
	chosen, err := a.Select(service)
	if err != nil {
		return "", errs.E(errs.NotFound, "", "", "application %s has no service %.100q; one with the key profiles exists only after an apply with its profile", a.Name, service).
			WithRemedy("unum app list %s; or give the service scale: 0, so that it does not start, and run unum apply --profile PROFILE", a.Name)
	}
	if dependencies {
		needed := slices.DeleteFunc(a.withDependencies(chosen), func(s *api.Service) bool { return s == chosen[0] || s.State == "completed" })
		_, err = u.start(ctx, needed, nil)
	}
	return chosen[0].Name, err
}
