package queuestate

import (
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// What the queue learns from the ends of runs. The state machine applies this file only under ExtendedRules.

const (
	// MaxLosses is after how many lost runs a job is held, because it may be what brings its nodes down.
	MaxLosses = 5
	// maxFailedOn bounds Task.FailedOn.
	maxFailedOn = 8

	// quickRun is the length below which a failed run says more about its node than about its input.
	quickRun = int64(10 * time.Second)
	// restAfter is how many quick failures in a row rest a node.
	restAfter = 3
	// firstRest is short, because the user's script is the likelier cause. Each further failure doubles it.
	firstRest = int64(15 * time.Second)
	// longestRest bounds a rest, so that a repaired node returns by itself.
	longestRest = int64(10 * time.Minute)
	// streakGap is how long after its last failure or rest a streak is forgotten.
	streakGap = int64(time.Minute)
	// maxStreaks bounds the users whose streaks one node keeps.
	maxStreaks = 16
)

// Ended describes a run that has ended by itself. It is zero if the queue ended the run.
type Ended struct {
	Node   ids.Node
	Failed bool // the program failed, or could not start
	Quick  bool
	Lost   bool // while it ran
	Saved  bool // it made a checkpoint
}

// judge describes the current run, which ends with the report end.
func (a *Active) judge(end *jobstate.Job, now int64) Ended {
	if !a.Placed() || a.Want == Evict || a.Want >= Requeue || end.Cause != 0 {
		return Ended{}
	}
	r, lost := &a.Record, end.State == jobstate.Lost
	if lost && r.State != jobstate.Running {
		return Ended{}
	}
	return Ended{Node: a.Nodes[0], Failed: !lost && end.ExitCode() != 0, Quick: addTimes(a.Ran, max(now-a.Changed, 0)) < quickRun,
		Lost: lost, Saved: r.Local.Saved > r.Start}
}

// Remember notes how a run has ended, for a task that is to run again. It reports whether it has held the submission.
func (a *Active) Remember(s *Submission, run Ended) (held bool) {
	if run.Failed && !slices.Contains(a.FailedOn, run.Node) {
		a.FailedOn = slices.Concat(a.FailedOn[max(len(a.FailedOn)+1-maxFailedOn, 0):], []ids.Node{run.Node})
	}
	if run.Saved {
		a.Losses = 0
	}
	if run.Lost {
		a.Losses++
	}
	if a.Losses < MaxLosses {
		return false
	}
	a.Losses = 0
	s.Hold(true)
	s.HeldFor = fmt.Sprintf("job %d has lost its node in %d runs, last on %v", a.Job, MaxLosses, run.Node)
	return true
}

// Streak counts the quick failures in a row of one user's tasks on a node. Each user has their own, so that a broken
// script affects nobody else.
type Streak struct {
	UID      uint32 `cbor:"1,keyasint"`
	Failures uint32 `cbor:"2,keyasint"`
	Until    int64  `cbor:"3,keyasint"` // the end of the rest, or else the time of the last failure
}

// Rests reports whether the node should get no tasks of the user now. A clock that goes back does not prolong a rest.
func (s Streak) Rests(now int64) bool {
	return s.Failures >= restAfter && now < s.Until && s.Until-now <= longestRest
}

// Long reports whether the streak has outlasted the first rests, which together take under two minutes.
func (s Streak) Long() bool { return s.Failures > restAfter+2 }

// Learn updates the node's streaks for a run that has ended on it, and reports whether they have changed.
func (c *Capacity) Learn(uid uint32, run Ended, now int64) (changed bool) {
	s := Streak{UID: uid}
	i := slices.IndexFunc(c.Streaks, func(s Streak) bool { return s.UID == uid })
	if i >= 0 {
		s = c.Streaks[i]
	}
	bad := run.Failed && run.Quick
	if run.Lost || !bad && i < 0 || bad && s.Rests(now) { // a task that fails during a rest began before it
		return false
	}
	c.Streaks = slices.DeleteFunc(slices.Clone(c.Streaks), func(s Streak) bool { return s.UID == uid || s.Until < now-streakGap })
	if !bad {
		return true
	}
	if s.Until < now-streakGap {
		s.Failures = 0
	}
	if s.Failures, s.Until = s.Failures+1, now; s.Failures >= restAfter {
		s.Until += min(firstRest<<min(s.Failures-restAfter, 10), longestRest)
	}
	c.Streaks = append(c.Streaks[max(len(c.Streaks)+1-maxStreaks, 0):], s)
	return true
}
