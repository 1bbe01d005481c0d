// Package rollout decides which replicas of a service start and retire, and when a version has failed. It does no
// I/O and reads no clock.
//
// A replica is outgoing if it has another version than the current one, or is marked for replacement.
//
// Invariants:
//   - A service that wants one replica starts one only when its record has none, and a replica leaves the record
//     only after it has been fenced.
//   - A healthy outgoing replica retires only if the wanted number of healthy ones remains. Where no extra replica
//     can run, that is one fewer.
//   - As an exception, all replicas with another Version.Writer retire and are fenced before a new one starts.
//   - A failure never brings back a Version.Writer or Version.AppImage after another has run.
//   - Until its dependencies have been met, a version starts no replica and retires none.
//   - A wait for dependencies after that is bounded.
//   - As an exception to both, no replica runs outside the network that the current version shares.
//
// Failures: everything that safety needs is in the record. A new leader starts with an empty Planner, which only
// restarts the timers.
package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// MinHealthy is how long a new replica must stay healthy before it counts as ready.
	MinHealthy = 2 * time.Second
	// FirstPause is the pause after a second crash; the first has none. It doubles up to MaxPause.
	FirstPause = time.Second
	MaxPause   = time.Minute
	// stableAfter is how long all replicas must be healthy for earlier crashes to be forgotten.
	stableAfter = time.Minute
	// maxUnplaced is how many replicas may wait for a node before no more are added. The leader keeps trying to
	// place each, which delays the restarts of all other jobs.
	maxUnplaced = 4
)

// Condition is what is known about a replica's job.
type Condition uint8

// The conditions.
const (
	Unknown   Condition = iota // it runs on a node that has not answered
	Waiting                    // for a node, or for its previous incarnation to be fenced
	Unhealthy                  // it runs
	Healthy
	Ended
	Fenced // it has ended, and no node can run it or commit its writes
)

// Observation describes one replica.
type Observation struct {
	Condition Condition
	Node      ids.Node
	Why       string // it waits, is unhealthy or has ended
	Exited    bool   // its program has ended, as opposed to its node or its start having failed
	Clean     bool   // it has exited with code 0
	Crashed   bool   // it has exited otherwise, and neither a user's signal nor a limit has ended it
	Starting  bool   // it is unhealthy, but its container still has time to start, or its node's daemon is restarting
	Failing   bool   // its container's health command has used up its retries
	Silent    bool   // its node is down or cut off
	Move      bool   // it should leave its node, and another could take it; not repeated once Replica.Replace is set
	Unwanted  bool   // it must leave its node, as in a drain

	Restarts uint64 // of its job
	Past     string // the cause of the latest

	Start, End int64 // of its job's latest run, in Unix nanoseconds by its node's clock
}

// Inputs are the facts for one step.
type Inputs struct {
	Now      time.Duration // monotonic
	Wall     int64         // only recorded
	Disabled bool          // the service's user is
	Replicas map[ids.Job]Observation
	Peers    map[string]Peer     // by name; at least the dependencies and the services in its networks
	Daemons  map[ids.Node]Daemon // of all server nodes, if NeedsDaemons says so

	excused bool // the planner's startup.excused, for the replica that is being judged
}

// Plan is the result of a step. The caller stores Next only if the record has not changed meanwhile.
type Plan struct {
	Next   *servicestate.Service
	Start  bool // the caller adds a replica of the current version to Next, or sets Next.Blocked
	Delete bool

	Excused []Excuse // the replicas that Next retires because the cluster has caused their exit
	// Cleared has the waiting replicas that need no longer wait for their dependencies, with their Observation.Restarts.
	Cleared map[ids.Job]uint64
}

// Planner holds the timers of one service. The zero value is ready.
type Planner struct {
	replicas map[ids.Job]*timer[Condition]
	failure  timer[uint64] // by Failure.Count
	blocked  timer[uint64] // by the version that is blocked

	oneOffRuns timer[bool] // whether the container of a one-off service runs

	awaitPeers time.Duration // until when the successor of an excused replica may wait for its peers
	notBefore  time.Duration // when the successor of a replica that a move has excused may start
	move       move
	order      order
	startup    startup
}

// timer measures how long a value has stayed the same.
type timer[T comparable] struct {
	value   T
	since   time.Duration
	started bool
}

func (t *timer[T]) observe(value T, now time.Duration) time.Duration {
	if !t.started || t.value != value {
		*t = timer[T]{value, now, true}
	}
	return now - t.since
}

// Pause returns the least time between the latest of some crashes and the next start.
func Pause(crashes uint32) time.Duration {
	if crashes < 2 {
		return 0
	}
	return min(FirstPause<<min(crashes-2, 16), MaxPause)
}

// step is one call of Planner.Step.
type step struct {
	*servicestate.Service
	in Inputs
}

// Step returns what to do next for a service, which it does not modify.
func (p *Planner) Step(service *servicestate.Service, in Inputs) Plan {
	s := step{service.Clone(), in}
	s.noteWriter()
	s.dropFenced()
	p.dropAbandoned(s)
	p.noteMoves(s)
	stable, excused := p.judge(s)
	s.followProvider()
	wanted := s.Needed()
	if s.Removing || in.Disabled {
		wanted = 0
	}
	if s.Awaits = ""; s.Wanted == 0 {
		s.Current.Run = servicestate.Run{}
	}
	start := (wanted == 0 || s.release()) && s.converge(wanted)
	if !start {
		s.Blocked = ""
	}
	if current, outgoing := s.split(); wanted > 0 && len(outgoing) == 0 && s.accepted(current) == wanted {
		s.Current.Proven, s.Current.Failed = true, false
		if stable {
			s.Crashes = 0
		}
	}
	if s.Wanted > 0 && s.meets(servicestate.Completed) {
		s.Current.Proven, s.Current.Failed, s.Crashes = true, false, 0
	}
	prune(s.Service)
	paused := p.failure.observe(s.Failure.Count, in.Now) < Pause(s.Crashes)
	if len(excused) > 0 && s.Current.Restart.When != servicestate.Always { // the successor may get no other chance
		p.awaitPeers = in.Now + resetWindow
	}
	start, cleared := p.orderStarts(s, start)
	paused = paused || in.Now < p.notBefore || in.Now < p.awaitPeers && s.peersRecover()
	return Plan{Next: s.Service, Start: start && !paused, Delete: s.Removing && len(s.Replicas) == 0, Excused: excused, Cleared: cleared}
}

// judge marks the replicas that have become ready or have failed. It reports whether all have long been healthy,
// and which exits it has excused.
func (p *Planner) judge(s step) (stable bool, excused []Excuse) {
	if p.replicas == nil {
		p.replicas = map[ids.Job]*timer[Condition]{}
	}
	maps.DeleteFunc(p.replicas, func(job ids.Job, _ *timer[Condition]) bool {
		_, known := s.in.Replicas[job]
		return !known
	})
	dependencyStarts := p.noteStartups(s)
	stable = true
	for i := range s.Replicas {
		r := &s.Replicas[i]
		o := s.in.Replicas[r.Job]
		if o.Restarts > r.Restarts && !r.Retiring {
			s.countRestarts(o.Restarts-r.Restarts, o.Past)
			r.Restarts = o.Restarts
		}
		if r.Retiring || o.Condition == Unknown && r.Ready {
			continue
		}
		if o.Condition == Unknown { // a new replica must show its health in time
			o.Condition = Unhealthy
		}
		t := cmp.Or(p.replicas[r.Job], new(timer[Condition]))
		p.replicas[r.Job] = t
		if o.Starting {
			t.since = s.in.Now
		}
		lasted := t.observe(o.Condition, s.in.Now)
		stable = stable && lasted >= stableAfter
		if daemon, undecided := s.findReset(r, o, lasted); daemon != 0 {
			excused = append(excused, s.excuse(r, o, "after the daemon of "+daemon.String()+" went away"))
		} else if peer := p.findMove(s, r); peer != "" {
			excused, p.notBefore = append(excused, s.excuse(r, o, "during a failover or move of "+peer)), s.in.Now+movePause
		} else if !undecided {
			if dependencyStarts && s.toleratesExit(r) {
				p.startup.excused = true
				if s.Current.Restart.Attempts == 0 { // or else they would never be used up
					s.Crashes = min(s.Crashes, startupCrashes)
				}
			}
			s.in.excused = p.startup.excused
			s.judgeReplica(r, o, lasted)
		}
	}
	var blocked uint64
	if s.Blocked != "" && s.onTrial(s.Current.Number) {
		blocked = s.Current.Number
	}
	if p.blocked.observe(blocked, s.in.Now) >= s.Current.HealthTimeout && blocked != 0 {
		s.fail(&servicestate.Replica{Version: blocked}, "could not start: "+s.Blocked)
	}
	return stable, excused
}

func (s step) judgeReplica(r *servicestate.Replica, o Observation, lasted time.Duration) {
	v := cmp.Or(s.VersionOf(r), &s.Current)
	limit := servicestate.StatedHealthTimeout(v.App.Name, v.HealthTimeout)
	r.Replace = r.Replace || o.Move
	s.noteHealth(r, lasted, limit)
	switch {
	case o.Condition == Healthy:
		r.Ready = r.Ready || lasted >= MinHealthy
	case o.Condition >= Ended && o.Clean && s.VM: // the guest has powered off
		r.Retiring, s.Wanted = true, 0
	case s.finishes(r, o):
		s.finish(r, o)
	case o.Condition >= Ended && o.Clean && !r.Ready:
		s.fail(r, o.Why+"; a service's command must stay in the foreground")
	case o.Condition >= Ended:
		s.fail(r, o.Why)
	case s.keeps(r):
		r.Ready = r.Ready || r.Unhealthy
	case lasted < limit:
	case o.Condition == Unhealthy:
		s.abandon(r)
		s.fail(r, fmt.Sprintf("was unhealthy for %v: %s", limit, o.Why))
	case s.onTrial(r.Version): // otherwise its successor would only wait too
		s.fail(r, fmt.Sprintf("did not start within %v: %s", limit, o.Why))
	}
}

// onTrial reports whether a version's rollout has neither completed nor failed.
func (s step) onTrial(version uint64) bool {
	return version == s.Current.Number && !s.Current.Proven && !s.Current.Failed
}

// fail retires a replica. If its version is on trial, it rolls back or spends one of the update's attempts.
func (s step) fail(r *servicestate.Replica, why string) {
	if r.Retiring = true; r.Version != s.Current.Number {
		return
	}
	if r.Job != 0 {
		s.noteFailedRun(r)
		s.countRestarts(1, "a replica "+why)
	}
	if s.Crashes++; !s.Current.Proven && s.converted() {
		why += "; the previous image does not return by itself, because the data may have been converted (see unum service rollback)"
	}
	s.Failure = servicestate.Failure{Count: s.Failure.Count + 1, Version: r.Version, Job: r.Job, Node: s.in.Replicas[r.Job].Node, Why: why, Time: s.in.Wall}
	mayRollBack := s.mayRollBack()
	if s.onTrial(r.Version) && !((mayRollBack || s.in.excused) && s.toleratesExit(r)) {
		s.Current.Failed = true
		s.Failure.RolledBack = mayRollBack && Rollback(s.Service)
	}
}

func (s step) mayRollBack() bool {
	return s.Previous != nil && !s.Previous.Failed && wasRunning(s.Previous) && !s.converted() && !s.leavesProvider()
}

func (s step) countRestarts(n uint64, why string) {
	s.Restarts = servicestate.Restarts{Count: s.Restarts.Count + n, Why: why, Time: s.in.Wall}
}

// converge retires the replicas that are no longer needed, and reports whether there is room and need for a new one.
func (s step) converge(wanted int) (start bool) {
	current, outgoing := s.split()
	for ; len(current) > wanted; current, _ = s.split() {
		s.leastUseful(current).Retiring = true
	}
	for _, r := range outgoing {
		r.Retiring = wanted == 0 || !r.Ready && s.condition(r) != Healthy
	}
	surge := wanted > 1 && !s.Current.OnePerNode()
	floor := wanted
	if !surge || s.Blocked != "" && !slices.ContainsFunc(s.Replicas, func(r servicestate.Replica) bool { return r.Retiring }) {
		floor--
	}
	for _, outgoing = s.split(); len(outgoing) > 0 && s.accepted(current)+len(outgoing) > floor; _, outgoing = s.split() {
		s.leastUseful(outgoing).Retiring = true
	}
	if s.stopOtherWriters() || s.unplaced(current) >= maxUnplaced {
		return false
	}
	if !surge {
		return len(s.Replicas) < wanted
	}
	return len(current) < wanted && len(current)+len(outgoing) <= wanted && len(s.Replicas) <= 2*wanted
}

func (s step) condition(r *servicestate.Replica) Condition { return s.in.Replicas[r.Job].Condition }

// split returns the replicas that are not retiring.
func (s step) split() (current, outgoing []*servicestate.Replica) {
	for i := range s.Replicas {
		if r := &s.Replicas[i]; Stays(s.Service, r) {
			current = append(current, r)
		} else if !r.Retiring {
			outgoing = append(outgoing, r)
		}
	}
	return current, outgoing
}

// Stays reports whether a replica is neither retiring nor outgoing.
func Stays(s *servicestate.Service, r *servicestate.Replica) bool {
	return !r.Retiring && !r.Replace && r.Version == s.Current.Number
}

// good counts the replicas that are ready and healthy.
func (s step) good(replicas []*servicestate.Replica) (n int) {
	for _, r := range replicas {
		if r.Ready && s.condition(r) == Healthy {
			n++
		}
	}
	return n
}

// unplaced counts the replicas that wait for a node.
func (s step) unplaced(replicas []*servicestate.Replica) (n int) {
	for _, r := range replicas {
		n += bit(s.condition(r) == Waiting && s.in.Replicas[r.Job].Node == 0)
	}
	return n
}

// leastUseful prefers a replica that is not healthy, then one that must leave its node, then one that shares it.
func (s step) leastUseful(replicas []*servicestate.Replica) *servicestate.Replica {
	sharing := map[ids.Node]int{}
	for _, r := range s.Replicas {
		if !r.Retiring {
			sharing[s.in.Replicas[r.Job].Node]++
		}
	}
	use := func(r *servicestate.Replica) []int {
		o := s.in.Replicas[r.Job]
		return []int{bit(o.Condition == Healthy), bit(o.Condition == Unknown), bit(r.Ready), bit(!r.Replace), bit(!o.Unwanted), -sharing[o.Node]}
	}
	return slices.MinFunc(replicas, func(a, b *servicestate.Replica) int { return slices.Compare(use(a), use(b)) })
}

func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}
