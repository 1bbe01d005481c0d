package rollout

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// Docker never acts on a health check, so many applications have one that is broken. Their unhealthy replicas are
// therefore kept, and complete a rollout, unless healthy replicas would be given up for them.

// failingAfter is how long a replica must be unhealthy before the record says so. A flapping check must not keep
// changing the cluster state.
const failingAfter = 30 * time.Second

// noteHealth maintains Replica.Unhealthy. A new replica without a negative verdict may be starting until its limit.
func (s step) noteHealth(r *servicestate.Replica, lasted, limit time.Duration) {
	switch o := s.in.Replicas[r.Job]; o.Condition {
	case Healthy:
		r.Unhealthy = false
	case Unhealthy:
		r.Unhealthy = r.Unhealthy || lasted >= limit || lasted >= failingAfter && (r.Ready || o.Failing)
	}
}

// keeps reports whether a replica is unhealthy, and is not to be replaced for that.
func (s step) keeps(r *servicestate.Replica) bool {
	v := s.VersionOf(r)
	return s.condition(r) == Unhealthy && v != nil && v.KeepsUnhealthy() && (r.Ready || !s.olderVersionServes() && !s.predecessorServes())
}

// serves reports whether a replica is healthy. A missed observation or a short lapse does not change that.
func (s step) serves(r *servicestate.Replica) bool {
	return r.Ready && !r.Unhealthy || s.condition(r) == Healthy
}

func (s step) olderVersionServes() bool {
	_, outgoing := s.split()
	return slices.ContainsFunc(outgoing, func(r *servicestate.Replica) bool { return r.Version != s.Current.Number && s.serves(r) })
}

// predecessorServes reports whether a drain, a move or a restart would give up a healthy replica. A drain must end, so
// it takes an unhealthy successor after one has failed.
func (s step) predecessorServes() bool {
	_, outgoing := s.split()
	return slices.ContainsFunc(outgoing, s.serves) && (s.Crashes == 0 || !slices.ContainsFunc(outgoing, s.mustMove))
}

func (s step) mustMove(r *servicestate.Replica) bool {
	return r.Replace && s.in.Replicas[r.Job].Unwanted
}

// accepted counts the replicas with which a rollout proceeds: the good ones, and those that are kept.
func (s step) accepted(replicas []*servicestate.Replica) int {
	n := s.good(replicas)
	for _, r := range replicas {
		n += bit(r.Ready && r.Unhealthy && s.keeps(r) && !s.olderVersionServes())
	}
	return n
}

// HasUnhealthy reports whether the health check of a replica keeps failing.
func HasUnhealthy(s *servicestate.Service) bool {
	return slices.ContainsFunc(s.Replicas, func(r servicestate.Replica) bool { return r.Unhealthy && !r.Retiring })
}

// StaysUnhealthy reports whether a service has an unhealthy replica, and nothing is going to be done about that.
func StaysUnhealthy(s *servicestate.Service) bool {
	return s.Current.KeepsUnhealthy() && Settled(s) && HasUnhealthy(s)
}
