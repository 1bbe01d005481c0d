package servicecmd

import (
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
	"github.com/unum-os/unum/internal/service/appfiles"
	"github.com/unum-os/unum/internal/service/compose"
	"github.com/unum-os/unum/internal/service/rollout"
)

func (in *invocation) user() app.User { return app.User{Daemon: in.daemon, UID: uint32(os.Geteuid())} }

func (in *invocation) applyApp(a *compose.App, o app.Options, data appfiles.Choice) error {
	data.Time = time.Now()
	plan, err := in.user().Plan(in.ctx, a, app.Local{Daemon: in.daemon, Data: &data}, o)
	if err != nil {
		return err
	}
	for _, s := range plan.Orphans {
		printf(in.out, "service %s: remove\n", s.Name)
	}
	for _, s := range plan.Steps {
		differences := s.Change.Differences
		if s.Change.Created && !o.DryRun { // they would repeat the file
			differences = nil
		}
		in.printPlan("service "+s.Request.Name, s.Change.Created, differences)
	}
	in.remark(plan.Remarks)
	if o.DryRun {
		printf(in.out, "(a dry run does not check the images' content)\n")
		if o.Pull {
			printf(in.out, "(it has not asked the registries, so --pull may update further services)\n")
		}
		return nil
	}
	if err := plan.Record(in.ctx); err != nil || in.detach {
		return err
	}
	return in.awaitApp(a.Name, plan.Steps)
}

// awaitSteps follows services in the order of their start, tells the user what became of each, and returns those that have failed.
func (in *invocation) awaitSteps(steps []app.Step) (failed []string, _ error) {
	for _, step := range steps {
		ok, err := in.awaitStep(step, mustComplete(steps, step.Request.Name), failed)
		if err != nil {
			return nil, err
		}
		if !ok {
			failed = append(failed, step.Request.Name)
		}
	}
	return failed, nil
}

// awaitApp is awaitSteps for a whole application.
func (in *invocation) awaitApp(name string, steps []app.Step) error {
	failed, err := in.awaitSteps(steps)
	if err != nil {
		return err
	}
	a, err := in.user().Find(in.ctx, name)
	if err != nil {
		return err
	}
	for _, s := range a.Services { // one may have failed while a later one started
		applied := slices.Contains(a.Source.GetServices(), s.Name)
		if applied && !slices.Contains(failed, s.Name) && slices.Contains([]string{"exited", "failed", "unhealthy", "degraded"}, s.State) {
			printf(in.errOut, "unum: service %s is now %s\n", s.Name, s.State)
			failed = append(failed, s.Name)
		}
	}
	if len(failed) > 0 {
		printf(in.errOut, "unum: application %s: these services do not run as the files say: %s\ntry: unum app logs %[1]s\n", name, strings.Join(failed, ", "))
		return errFailed
	}
	printf(in.out, "application %s is %s\n", name, a.State())
	return nil
}

// mustComplete reports whether another service waits for this one's end.
func mustComplete(steps []app.Step, name string) bool {
	return slices.ContainsFunc(steps, func(s app.Step) bool {
		return slices.ContainsFunc(s.Request.Spec.DependsOn, func(d *api.ServiceDependency) bool {
			return d.Service == name && d.Condition == api.ServiceDependency_COMPLETED
		})
	})
}

// awaitStep reports whether a service has reached its new version. failed are the earlier ones that have not.
func (in *invocation) awaitStep(step app.Step, toEnd bool, failed []string) (ok bool, _ error) {
	name, change, began := step.Request.Name, step.Change, time.Now()
	doomed := slices.ContainsFunc(step.Request.Spec.DependsOn, func(d *api.ServiceDependency) bool {
		return !d.Optional && slices.Contains(failed, d.Service)
	})
	s, err := in.watch(name, func(s *api.Service) bool {
		switch {
		case s.Version != change.Version:
			return true
		case s.State == "running", s.State == "unhealthy": // a migration often has the image of a server, with its health check
			return !toEnd
		case s.AwaitsDependency:
			return doomed && s.Healthy == 0 || in.awaitedUnhealthy(s, nil) != "" // otherwise it is about to be rolled back
		}
		failures := s.Failure.GetCount() - change.Failures
		excused := s.State == "updating" || s.State == "starting" && !doomed // the controller does not count exits while a dependency starts
		return atRest(s) || failures > rollout.ToleratedCrashes && !excused || failures > 0 && time.Since(began) > s.Spec.HealthTimeout.AsDuration()
	})
	if err != nil {
		return false, err
	}
	return in.conclude(s, change) == nil, nil
}
