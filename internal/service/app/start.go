package app

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/appfiles"
)

// Started is a service that Start or Restart has dealt with.
type Started struct {
	Service *api.Service       // as it was before
	Change  *api.ServiceChange // without differences if the service was left as it is
}

// Select returns the services with the given names, or all without any. A name is that of a service, or its key in the
// Compose file.
func (a *App) Select(names ...string) (chosen []*api.Service, _ error) {
	if len(names) == 0 {
		return a.Services, nil
	}
	for _, name := range names {
		i := slices.IndexFunc(a.Services, func(s *api.Service) bool { return s.Spec.App.Service == name })
		if i < 0 {
			i = slices.IndexFunc(a.Services, func(s *api.Service) bool { return s.Name == name })
		}
		if i < 0 {
			return nil, errs.E(errs.NotFound, "", "", "application %s has no service %.100q", a.Name, name).WithRemedy("unum app list %s", a.Name)
		}
		if !slices.Contains(chosen, a.Services[i]) {
			chosen = append(chosen, a.Services[i])
		}
	}
	return chosen, nil
}

// Start starts the named services, or all, and their dependencies, unless they run. It returns them in the order of
// their start as soon as that is recorded. The cluster then starts them without the caller.
func (u User) Start(ctx context.Context, a *App, names ...string) ([]Started, error) {
	chosen, err := a.Select(names...)
	if err != nil {
		return nil, err
	}
	return u.start(ctx, a.withDependencies(chosen), nil)
}

// Restart is Start, but also replaces the replicas of the named services, and of the services whose depends_on asks
// to restart with them. No service is left stopped if the caller goes away.
func (u User) Restart(ctx context.Context, a *App, names ...string) ([]Started, error) {
	chosen, err := a.Select(names...)
	if err != nil {
		return nil, err
	}
	chosen = a.withFollowers(chosen)
	services := slices.DeleteFunc(a.withDependencies(chosen), func(s *api.Service) bool {
		return s.State == "completed" && !slices.Contains(chosen, s) // nobody has asked to repeat a migration
	})
	return u.start(ctx, services, chosen)
}

// start starts services in their order, and restarts those among them that are in restart.
func (u User) start(ctx context.Context, services, restart []*api.Service) (started []Started, _ error) {
	for _, s := range services {
		change, err := u.Daemon.Services.Start(ctx, &api.StartServiceRequest{Name: s.Name, Restart: slices.Contains(restart, s)})
		if err != nil {
			return started, errs.Wrap(err, "start service", s.Name)
		}
		if len(change.Differences) > 0 {
			change.Remarks = append(change.Remarks, remarkOnCopies(s)...)
		}
		started = append(started, Started{s, change})
	}
	return started, nil
}

// remarkOnCopies says that a service does not see local data which the user may have restored or deleted.
func remarkOnCopies(s *api.Service) []string {
	app, dir := s.Spec.GetApp().GetName(), s.Source.GetDir()
	paths := appfiles.WritableCopies(app, s.Spec.Mounts)
	if len(paths) == 0 || len(dir) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("service %s continues with its copy of %s, not with the files in %s; to start from those, run unum app stop %s and unum apply --replace-data %s",
		s.Name, strings.Join(paths, ", "), dir, app, strings.Join(paths, " --replace-data "))}
}

// withDependencies returns services and all that they depend on, each after its dependencies.
func (a *App) withDependencies(services []*api.Service) (ordered []*api.Service) {
	seen := map[string]bool{} // rollbacks can leave a cycle
	var visit func(*api.Service)
	visit = func(s *api.Service) {
		if seen[s.Name] {
			return
		}
		seen[s.Name] = true
		for _, other := range a.Services {
			if slices.ContainsFunc(s.Spec.DependsOn, func(d *api.ServiceDependency) bool { return d.Service == other.Name }) {
				visit(other)
			}
		}
		ordered = append(ordered, s)
	}
	for _, s := range services {
		visit(s)
	}
	return ordered
}

// withFollowers returns services and those that restart with them. A follower that is stopped stays so.
func (a *App) withFollowers(services []*api.Service) []*api.Service {
	all := slices.Clone(services)
	for i := 0; i < len(all); i++ {
		for _, s := range a.Services {
			follows := slices.ContainsFunc(s.Spec.DependsOn, func(d *api.ServiceDependency) bool { return d.Restart && d.Service == all[i].Name })
			if follows && s.Wanted > 0 && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
	}
	return all
}
