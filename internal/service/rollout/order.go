package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// A replica that the cluster starts again, after a failover, a reboot or a drain, waits for its dependencies as it did at
// its first start. That wait is bounded, because Docker would run the service without them.

// orderLimit is how long such a replica waits for dependencies of which none is starting. While one is, the replica's
// health timeout is the limit.
const orderLimit = time.Minute

// order is a service's wait for its dependencies.
type order struct {
	waiting         bool
	began, progress time.Duration
}

// delay describes the dependencies that a version lacks.
type delay struct {
	why      string // names the first; "": none is missing
	starting bool   // the container of one still has time to become healthy, or runs to its completion
}

// orderStarts reports whether a new replica may start, if one is wanted, and returns Plan.Cleared.
func (p *Planner) orderStarts(s step, wanted bool) (start bool, cleared map[ids.Job]uint64) {
	was, now := p.order, s.in.Now
	p.order.waiting = false
	provider := s.awaitedProvider()
	lacksProvider := func() bool {
		s.Awaits = cmp.Or(provider, s.Awaits)
		return provider != ""
	}
	waits := func(v *servicestate.Version) bool {
		d := s.delayOf(v.DependsOn, map[string]bool{s.Name: true})
		if d.why == "" {
			return false
		}
		if p.order.waiting = true; !was.waiting {
			p.order.began = now
		}
		if !was.waiting || d.starting {
			p.order.progress = now
		}
		if now-p.order.progress >= orderLimit || now-p.order.began >= max(v.HealthTimeout, orderLimit) {
			return false
		}
		s.Awaits = cmp.Or(s.Awaits, d.why)
		return true
	}
	for _, r := range s.Replicas {
		o, v := s.in.Replicas[r.Job], s.VersionOf(&r)
		if o.Condition == Waiting && o.Node == 0 && !r.Retiring && NeedsClearance(v, o) && !lacksProvider() && !waits(v) {
			if cleared == nil {
				cleared = map[ids.Job]uint64{}
			}
			cleared[r.Job] = o.Restarts
		}
	}
	byPolicy := s.Crashes > 0 && now >= p.awaitPeers // Docker does not delay such a restart either
	return wanted && !lacksProvider() && (byPolicy || !waits(&s.Current)), cleared
}

// NeedsClearance reports whether a waiting replica of a version may get a node only once Plan.Cleared has it.
func NeedsClearance(v *servicestate.Version, o Observation) bool {
	return v != nil && (len(v.DependsOn) > 0 && o.Restarts > 0 || v.App.NetworkOf != "")
}

// delayOf looks for dependencies that are on their way back. It follows those, and the ones that have completed, to their
// own dependencies: a server often names only its migration, which in turn names the database.
func (s step) delayOf(dependencies []servicestate.Dependency, visited map[string]bool) (all delay) {
	for _, d := range dependencies {
		peer := s.in.Peers[d.Service]
		p := peer.Service
		if p == nil || p.Owner != s.Owner || p.Removing || p.Wanted == 0 || p.Current.Run.Failed {
			continue
		}
		if d.Condition == servicestate.Healthy && (StaysUnhealthy(p) || d.Optional && peer.has(failsCheck)) {
			d.Condition = servicestate.Started
		}
		if oneShot := d.Condition == servicestate.Completed; p.Needed() > 0 || oneShot && len(p.Replicas) > 0 {
			if !oneShot && peer.offers(d.Condition) || p.Crashes > ToleratedCrashes {
				continue
			}
			all.why = cmp.Or(all.why, "its dependency "+d.Service+" "+unmet(d.Condition))
			all.starting = all.starting || peer.has(func(_ servicestate.Replica, o Observation) bool { return o.Starting || oneShot && o.Runs() })
		}
		if !visited[d.Service] {
			visited[d.Service] = true
			further := s.delayOf(p.Current.DependsOn, visited)
			all = delay{cmp.Or(all.why, further.why), all.starting || further.starting}
		}
	}
	return all
}

func failsCheck(r servicestate.Replica, o Observation) bool { return r.Unhealthy || o.Failing }

// offers reports whether a replica of any version meets the condition Started or Healthy.
func (p Peer) offers(c servicestate.Condition) bool {
	return p.has(func(r servicestate.Replica, o Observation) bool {
		return !r.Retiring && (o.Condition == Healthy || o.Condition == Unhealthy && c == servicestate.Started)
	})
}

// has reports whether one of the service's replicas matches.
func (p Peer) has(match func(servicestate.Replica, Observation) bool) bool {
	return slices.ContainsFunc(p.Service.Replicas, func(r servicestate.Replica) bool { return match(r, p.Replicas[r.Job]) })
}
