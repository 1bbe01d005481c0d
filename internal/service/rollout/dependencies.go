package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Peer is another service, with what is known about its replicas.
type Peer struct {
	Service  *servicestate.Service
	Replicas map[ids.Job]Observation
}

// verdict is the state of one dependency.
type verdict uint8

const (
	met     verdict = iota
	pending         // it is on its way
	absent          // it does not exist, is stopped, or stays unhealthy
	broken
)

// release reports whether the current version may start. Once it may, its dependencies only order its restarts, so that
// their failures do not spread. An update whose dependency fails is rolled back before it has stopped anything.
// Any other version then counts as failed, so that its own dependents learn of it, and keeps waiting.
func (s step) release() bool {
	v := &s.Current
	if v.Run.Released || len(v.DependsOn) == 0 && v.Restart.When == servicestate.Always {
		return true
	}
	_, outgoing := s.split()
	for _, d := range v.DependsOn {
		switch state, why := s.judgeDependency(d, len(outgoing) > 0); {
		case state == met, d.Optional && state != pending:
		case state == broken && s.onTrial(v.Number):
			s.Awaits = ""
			s.fail(&servicestate.Replica{Version: v.Number}, "was not started: its dependency "+d.Service+" "+why)
			return false
		case s.onTrial(v.Number) && s.needsPreviousVersion(outgoing) && s.staysUnmet(d, map[string]bool{}):
			s.Awaits = ""
			s.fail(&servicestate.Replica{Version: v.Number}, "was not started: its dependency "+d.Service+" "+why+", and the old version needs a new replica")
			return false
		case s.Awaits == "":
			s.Awaits = "its dependency " + d.Service + " " + why
		}
	}
	if s.Awaits == "" {
		v.Run.Released, v.Failed = true, false
	}
	return v.Run.Released
}

// needsPreviousVersion reports whether a waiting update has lost its last old replica, or keeps one from leaving its node.
func (s step) needsPreviousVersion(outgoing []*servicestate.Replica) bool {
	was := s.Previous
	return was != nil && wasRunning(was) && (was.Run.Released || len(was.DependsOn) == 0) &&
		(len(outgoing) == 0 || slices.ContainsFunc(outgoing, s.mustMove))
}

// staysUnmet reports whether d needs the health of a service that stays unhealthy, directly or through waiting services.
func (s step) staysUnmet(d servicestate.Dependency, visited map[string]bool) bool {
	peer := s.in.Peers[d.Service]
	switch p := peer.Service; {
	case p == nil, p.Owner != s.Owner, visited[d.Service]:
		return false
	case p.Awaits != "" && !p.Current.Run.Released:
		visited[d.Service] = true
		return slices.ContainsFunc(p.Current.DependsOn, func(d servicestate.Dependency) bool { return s.staysUnmet(d, visited) })
	}
	return d.Condition == servicestate.Healthy && !d.Optional && StaysUnhealthy(peer.Service) && !peer.offers(d.Condition)
}

// judgeDependency says whether d is met, or why not. serving says that an older version of the dependent service runs.
func (s step) judgeDependency(d servicestate.Dependency, serving bool) (verdict, string) {
	peer := s.in.Peers[d.Service]
	if peer.Service == nil || peer.Service.Owner != s.Owner || peer.Service.Removing {
		return absent, "does not exist"
	}
	p := step{peer.Service, Inputs{Replicas: peer.Replicas}}
	switch {
	case p.Wanted == 0:
		return absent, "is stopped"
	case p.Current.Number < d.Version && p.Latest >= d.Version && !s.Current.Proven:
		return broken, "was rolled back"
	case serving && p.onTrial(p.Current.Number): // waiting costs nothing, and it may yet be rolled back
		return pending, "is being updated"
	case serving && p.Current.Failed && p.converted(): // it was not rolled back, and its restarts prove nothing
		if p.retrying() {
			return pending, "is being updated"
		}
		return broken, "has failed"
	case p.meets(d.Condition):
		return met, ""
	case d.Condition == servicestate.Healthy && StaysUnhealthy(p.Service): // it may yet recover
		return absent, "is unhealthy"
	case p.Current.Run.Failed, p.Current.Failed && !p.retrying():
		return broken, "has failed"
	case d.Condition != servicestate.Completed && p.Needed() == 0:
		return broken, "has exited"
	}
	return pending, unmet(d.Condition)
}

// unmet describes a service that is on its way to a condition.
func unmet(c servicestate.Condition) string {
	switch c {
	case servicestate.Completed:
		return "has not completed yet"
	case servicestate.Healthy:
		return "is not healthy yet"
	}
	return "has not started yet"
}

// ToleratedCrashes is how often a service may fail and restart before its update is rolled back, and before those that wait
// for it give up. Many programs exit until their database answers. The pauses add up to half a minute.
const ToleratedCrashes = 6

func (s step) retrying() bool { return s.Awaits == "" && s.Crashes <= ToleratedCrashes }

func (s step) meets(c servicestate.Condition) bool {
	current, _ := s.split()
	switch c {
	case servicestate.Completed: // the replicas leave the record once their writes are durable
		return s.Needed() == 0 && !s.Current.Run.Failed && len(s.Replicas) == 0
	case servicestate.Healthy:
		return s.good(current) > 0
	}
	for _, r := range current {
		if c := s.condition(r); c == Healthy || c == Unhealthy {
			return true
		}
	}
	return s.Current.Run.Finished > 0
}
