// Package outage decides when the jobs of an unresponsive node are given up.
//
// A node is unresponsive while it does not answer or has no session with the shared file system. Its restartable
// jobs are frozen then. Every storage node measures that time (Watcher), so that an election does not reset it.
// The leader of the cluster state weighs it against the work that each job would lose (Judge).
//
// Invariants:
//   - Time counts only while this node runs and sees a majority.
//   - No job is given up while its node's planned restart may still be under way.
//   - With a patience above 0, a restartable job is given up only if another node can take it.
//
// Safety depends on none of these times: a job's next incarnation fences the previous one before it starts.
package outage

import (
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

const (
	// detection is how long a node has been unresponsive when gossip declares it dead.
	detection = 2 * time.Second
	// leastWait leaves time to ask the node itself, because one that returns from a partition spreads false deaths.
	leastWait = detection + 500*time.Millisecond
	// replicaWait lets a service's next replica be placed just before the old node's session expires. It could not
	// start any sooner.
	replicaWait = 4 * time.Second
	// jobWait is the least wait for a restartable job that has done any work.
	jobWait = 5 * time.Second
	// guestWait is the wait for a virtual machine, whose restart loses its memory.
	guestWait = time.Minute
	// leastGrace and mostGrace bound the time that nodes get to report back after a loss of quorum. The ports of a
	// switch can come up 30 s apart.
	leastGrace = 10 * time.Second
	mostGrace  = 30 * time.Second
)

// kind says what giving a job up costs.
type kind uint8

const (
	expendable    kind = iota // it has not started, or is to be stopped anyway
	irreplaceable             // it fails
	restartable
	replica
	guest // a virtual machine
)

// wait returns how long a job's node must be unresponsive before the job is given up. wall is the time of day.
func wait(j *jobstate.Job, k kind, s Status, cluster time.Duration, wall time.Time) time.Duration {
	d := j.Spec.Patience.Or(cluster)
	switch chosen := j.Spec.Patience != 0; {
	case k == expendable, k == replica && !chosen:
		d = min(d, replicaWait)
	case s.Restarting:
	case k == guest && !chosen:
		d = min(d, guestWait)
	case k == restartable:
		if age := wall.Sub(time.Unix(0, max(j.Start, j.Local.Saved))); age > 0 { // otherwise a clock is wrong
			d = min(d, max(age-s.For, jobWait))
		}
	}
	return max(d, leastWait)
}

// Status describes a node that is unresponsive, or may be.
type Status struct {
	For        time.Duration // 0: it still has time to report back
	Restarting bool          // its machine has answered that no daemon listens
}

// absence follows one node. The zero value is that of a node that has yet to report back.
type absence struct {
	reported   bool // it has answered since this node last saw no majority
	suspect    bool
	restarting bool
	lasted     time.Duration
	majority   time.Duration // since this node last saw none
}

// pass counts time during which this node has seen a majority.
func (a *absence) pass(d time.Duration, looksWell bool) {
	a.majority += d
	was := a.suspect
	switch a.suspect = !looksWell || !a.reported; {
	case !a.suspect:
		a.lasted, a.restarting = 0, false
	case !was && a.reported:
		a.lasted = detection
	default:
		a.lasted += d
	}
}

// interrupt notes that this node could not have heard the other.
func (a *absence) interrupt() { a.reported, a.suspect, a.majority = false, true, 0 }

// answer notes that the node has answered, and has a session.
func (a *absence) answer() { a.reported, a.restarting, a.lasted = true, false, 0 }

// status reports false for a node that is known to be well.
func (a *absence) status(patience time.Duration) (Status, bool) {
	if !a.reported && a.majority < min(max(patience, leastGrace), mostGrace) {
		return Status{}, true
	}
	return Status{a.lasted, a.restarting}, a.suspect
}
