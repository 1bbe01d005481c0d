package servicecmd

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/rollout"
)

const (
	// watchEvery is the pause between two looks at a service that is changing.
	watchEvery = 250 * time.Millisecond
	// stallMargin is how long a service may make no progress beyond its own timeouts, until the wait ends.
	stallMargin = rollout.MaxPause + 10*time.Second
)

// await waits until a change has taken effect or has failed, and tells the user which.
func (in *invocation) await(name string, change *api.ServiceChange) error {
	if in.detach {
		return nil
	}
	s, err := in.settle(name, change.Version, change.Failures)
	if err != nil {
		return err
	}
	return in.conclude(s, change)
}

// conclude tells the user what has become of a change, and returns errFailed unless it has taken effect.
func (in *invocation) conclude(s *api.Service, change *api.ServiceChange) error {
	switch name := s.Name; {
	case s.Version == change.Version && s.State == "completed":
		printf(in.out, "service %s has completed: version %d\n", name, s.Version)
		return nil
	case s.Version == change.Version && reached(s):
		printf(in.out, "service %s is %s: version %d, %d of %d replicas healthy\n", name, s.State, s.Version, s.Healthy, s.Wanted)
		for _, problem := range s.Problems {
			printf(in.errOut, "unum: warning: %s\n", problem)
		}
		return nil
	case s.Version == change.Version && s.State == "unhealthy":
		in.reportUnhealthy(s)
	case s.Failure.GetCount() != change.Failures:
		in.reportFailure(s, change.Version)
	case s.Version != change.Version:
		printf(in.errOut, "unum: another change has replaced version %d of service %s with version %d\n", change.Version, name, s.Version)
	default:
		printf(in.errOut, "unum: service %s does not run: %s\n", name, in.whyNotRunning(s))
	}
	return errFailed
}

func reached(s *api.Service) bool {
	return s.State == "running" || s.State == "stopped" && s.Wanted == 0
}

func atRest(s *api.Service) bool {
	return slices.Contains([]string{"running", "unhealthy", "completed", "exited", "stopped", "removing"}, s.State)
}

// settle waits until a service is at rest, has another version, or has had another failure. The update of an
// application's service goes on after some exits.
func (in *invocation) settle(name string, version, failures uint64) (*api.Service, error) {
	return in.watch(name, func(s *api.Service) bool {
		retries := s.Spec.GetApp() != nil && s.State == "updating"
		return atRest(s) || in.awaitedUnhealthy(s, nil) != "" || s.Version != version || s.Failure.GetCount() != failures && !retries
	})
}

// reportFailure shows why a version has failed, and waits for its rollback.
func (in *invocation) reportFailure(s *api.Service, version uint64) {
	if full, err := in.get(s.Name, true); err == nil && full.Failure.GetVersion() == version {
		s = full
	}
	printf(in.errOut, "unum: service %s: ", s.Name)
	printFailure(in.errOut, s.Failure)
	if s.Version == version && (s.State == "exited" || s.State == "stopping") {
		printf(in.errOut, "unum: the service stays down, because its restart policy is %q\n", s.Spec.Restart)
	} else if s.Version == version {
		printf(in.errOut, "unum: the service keeps trying; see unum service list %s, or update or remove it\n", s.Name)
	} else if back, err := in.settle(s.Name, s.Version, s.Failure.GetCount()); err == nil {
		printf(in.errOut, "unum: service %s is rolled back to version %d, and is %s\n", s.Name, back.Version, back.State)
	}
}

// watch shows a service's progress until done holds. It outlasts elections, and gives up if nothing happens for long.
func (in *invocation) watch(name string, done func(*api.Service) bool) (*api.Service, error) {
	shown, progress, patience := map[string]bool{}, time.Now(), stallMargin
	show := func(event, why string) { // a reason may contain numbers that change all the time
		if key := fmt.Sprint(event, why == ""); !shown[key] {
			shown[key], progress = true, time.Now()
			printf(in.errOut, "%s: %s\n", name, strings.TrimSuffix(event+": "+why, ": "))
		}
	}
	for {
		s, err := in.get(name, false)
		if err != nil && !stateclient.Retryable(err) || err == nil && done(s) {
			return s, err
		}
		if err == nil {
			check := s.Spec.Container.GetHealth() // the health timeout begins with its first verdict
			starting := check.GetStartPeriod().AsDuration() + time.Duration(check.GetRetries())*check.GetInterval().AsDuration()
			patience = max(patience, stallMargin+starting+s.Spec.HealthTimeout.AsDuration()+2*s.Spec.Grace.AsDuration())
		}
		for _, r := range s.GetReplicas() { // first, because this is why an old one stops
			if r.State == "healthy" && r.Version == s.Version {
				show(replicaName(r.Job, r.Node, r.Version)+" is healthy", "")
			}
		}
		for _, r := range s.GetReplicas() {
			if event := replicaName(r.Job, r.Node, r.Version) + " is " + r.State; (r.State == "waiting" || r.State == "unhealthy") && r.Why != "" {
				show(event, r.Why)
			} else if r.State != "waiting" && r.State != "healthy" {
				show(event, "")
			}
		}
		if s.GetWaiting() != "" {
			show("waiting", s.Waiting)
		}
		if s.GetState() == "running" || s.GetState() == "unhealthy" { // the caller waits for its end, which may take any time
			progress = time.Now()
		}
		if time.Since(progress) > patience {
			printf(in.errOut, "unum: service %s has made no progress for %v, and keeps trying\ntry: unum service list %[1]s\n", name, patience)
			return nil, cmp.Or(err, errFailed)
		}
		if !clock.Sleep(in.ctx, watchEvery) {
			return nil, errs.E(errs.Interrupted, "", "", "interrupted")
		}
	}
}

func replicaName(job, node, version uint64) string {
	switch {
	case job == 0:
		return fmt.Sprintf("version %d", version)
	case node == 0:
		return fmt.Sprintf("job %d (version %d)", job, version)
	}
	return fmt.Sprintf("job %d (version %d) on %v", job, version, ids.Node(node))
}

func printFailure(w io.Writer, f *api.ServiceFailure) {
	printf(w, "%s %s\n", replicaName(f.GetJob(), f.GetNode(), f.GetVersion()), f.GetWhy())
	for line := range strings.Lines(string(f.GetOutput())) {
		printf(w, "  | %s\n", strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    "))
	}
}
