package rollout

import (
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// Many programs exit until their database answers. An update that restarts both must not be rolled back for that,
// because the database would keep its new settings. A version that cannot be rolled back must not be reported as failed.

const (
	// uncheckedStartup is how long a dependency without a health check is taken to be starting.
	uncheckedStartup = 5 * time.Minute
	// startupLimit bounds how long dependencies can put off the failure of a version that runs.
	startupLimit = servicestate.AppHealthTimeout
	// startupCrashes bounds Service.Crashes before each exit meanwhile. The rest still causes a pause of some seconds.
	startupCrashes = ToleratedCrashes / 2
)

// startup is what a version on trial has seen of its dependencies' starts.
type startup struct {
	version  uint64
	released timer[bool]
	until    time.Duration // when the last unchecked dependency is taken to have started
	excused  bool          // it has exited meanwhile, so it gets its remaining exits even if it cannot be rolled back
}

// noteStartups reports whether the current version is on trial while one of its dependencies may still be starting.
func (p *Planner) noteStartups(s step) bool {
	v := &s.Current
	if v.App.Name == "" || !s.onTrial(v.Number) {
		p.startup = startup{}
		return false
	} else if p.startup.version != v.Number {
		p.startup = startup{version: v.Number}
	}
	starting := false
	s.visitDependencies(v, map[string]bool{s.Name: true}, func(d servicestate.Dependency, peer Peer) {
		if d.Condition == servicestate.Completed || !peer.starts() {
			return
		}
		if starting = true; d.Condition != servicestate.Healthy && !hasHealthCheck(&peer.Service.Current) {
			p.startup.until = s.in.Now + uncheckedStartup
		}
	})
	// Without a rollback to avoid, a guess would only delay the news that a version is broken.
	return p.startup.released.observe(v.Run.Released, s.in.Now) < startupLimit && (starting || s.in.Now < p.startup.until && s.mayRollBack())
}

// visitDependencies calls visit for the existing dependencies of a version, and for theirs.
func (s step) visitDependencies(v *servicestate.Version, visited map[string]bool, visit func(servicestate.Dependency, Peer)) {
	for _, d := range v.DependsOn {
		if peer := s.in.Peers[d.Service]; peer.Service != nil && peer.Service.Owner == s.Owner && !visited[d.Service] {
			visited[d.Service] = true
			visit(d, peer)
			s.visitDependencies(&peer.Service.Current, visited, visit)
		}
	}
}

// starts reports whether the service should run, but has no replica of its current version that has become ready.
func (p Peer) starts() bool {
	s := p.Service
	return s.Needed() > 0 && !s.Removing && !p.has(func(r servicestate.Replica, o Observation) bool {
		return Stays(s, &r) && r.Ready && o.Runs() && !o.Starting
	})
}

// hasHealthCheck reports whether a healthy replica has shown more than that it runs. Only a node knows an image's own check.
func hasHealthCheck(v *servicestate.Version) bool {
	test := v.Spec.Container.Health.Test
	return v.FirstPort() != 0 || len(test) > 0 && test[0] != "NONE"
}
