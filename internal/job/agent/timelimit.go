package agent

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// codeTimeout is the exit code of a job whose time was up.
const codeTimeout = jobapi.CodeTimeout

// timeLimit terminates a job whose time is up. The clock stands still while the job is frozen. The limit itself is
// j.l.Timeout, and j.mu guards the fields.
type timeLimit struct {
	j        *job
	deadline clock.Instant // 0: there is no limit, or the job is suspended
	left     time.Duration // what remains for a suspended job with a limit; otherwise 0
	armed    bool          // the program runs under this daemon
	warned   bool          // Batch.Signal has been sent
	timers   []*time.Timer
}

// arm starts to enforce the limit.
func (tl *timeLimit) arm() { tl.setArmed(true) }

// disarm stops that, because what follows the program's end does not count.
func (tl *timeLimit) disarm() { tl.setArmed(false) }

func (tl *timeLimit) setArmed(armed bool) {
	tl.j.mu.Lock()
	defer tl.j.mu.Unlock()
	tl.armed = armed
	tl.setAlarms()
}

// expireIn sets the deadline, but not the timers. j.mu is held, or the job is not admitted yet.
func (tl *timeLimit) expireIn(left time.Duration) { tl.deadline = clock.Now().Add(left) }

// state returns the deadline of a running job and the time left of a suspended one. j.mu is held.
func (tl *timeLimit) state() (deadline clock.Instant, left time.Duration) {
	return tl.deadline, tl.left
}

// stopClock keeps the time that was left when the job was frozen. j.mu is held.
func (tl *timeLimit) stopClock(frozenAt clock.Instant) {
	if tl.left = 0; tl.deadline != 0 {
		tl.left, tl.deadline = max(tl.deadline.Sub(frozenAt), 1), 0
	}
	tl.setAlarms()
}

// restoreLeft corrects the stopped clock of a job that is not admitted yet to what an earlier daemon has saved.
func (tl *timeLimit) restoreLeft(saved time.Duration) { tl.left = cmp.Or(saved, tl.left) }

// startClock undoes stopClock. j.mu is held.
func (tl *timeLimit) startClock() {
	if tl.left != 0 {
		tl.expireIn(tl.left)
	}
	tl.left = 0
	tl.setAlarms()
}

// discountLapse postpones the deadline by the time for which the job had no lease. j.mu is held.
func (tl *timeLimit) discountLapse(from, to clock.Instant) {
	if from < tl.deadline {
		tl.deadline = tl.deadline.Add(to.Sub(from))
		go tl.j.meta.saveChange()
	}
}

// setAlarms makes the timers match the deadline. j.mu is held.
func (tl *timeLimit) setAlarms() {
	for _, t := range tl.timers {
		t.Stop()
	}
	if tl.timers = nil; !tl.armed || tl.deadline == 0 {
		return
	}
	left := tl.deadline.Sub(clock.Now())
	tl.timers = append(tl.timers, time.AfterFunc(left, tl.expire))
	if b := tl.batch(); b != nil && b.Signal != 0 {
		tl.timers = append(tl.timers, time.AfterFunc(left-time.Duration(b.Before), tl.warn))
	}
}

// batch returns the job's Batch, without a signal that has been sent. j.mu is held.
func (tl *timeLimit) batch() *proto.Batch {
	if !tl.warned {
		return tl.j.l.Batch
	}
	b := *tl.j.l.Batch
	b.Signal = 0
	return &b
}

// warn sends Batch.Signal once. If the job is frozen for a migration instead, its next node does that.
func (tl *timeLimit) warn() {
	j := tl.j
	moving, lapsed := j.move.Busy(), j.lease.lapsed()
	j.mu.Lock()
	b := j.l.Batch
	due := tl.armed && !tl.warned && !j.suspension.activeLocked() && !lapsed && !closed(j.over)
	if due && moving {
		tl.timers = append(tl.timers[:1], time.AfterFunc(orderRetry, tl.warn))
	} else if due {
		tl.warned = true
	}
	j.mu.Unlock()
	if due && moving {
		j.move.StopCopying("its time limit is near")
	}
	if !due || moving {
		return
	}
	target := proto.ToSteps
	switch {
	case !b.ScriptOnly && !b.Slurm && slices.ContainsFunc(procinfo.Children(j.task.PID()), isShellWithChildren):
		target = proto.ToTasks // only Slurm's jobs have steps
	case b.ScriptOnly || !b.Slurm:
		target = proto.ToScript
	}
	err := j.steps.signal(proto.SignalReq{Signal: b.Signal, Target: target})
	if err != nil && !closed(j.task.Done()) {
		j.m.cfg.Log.Warn("cannot warn a job of its time limit", "job", j.l.Job, "err", err)
	}
	j.meta.saveChange()
}

// isShellWithChildren reports whether a process is a shell that waits for commands, and would die of their signal.
func isShellWithChildren(pid int) bool {
	exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	name := filepath.Base(strings.TrimSuffix(exe, " (deleted)"))
	return slices.Contains([]string{"sh", "bash", "dash", "zsh", "ksh", "ksh93", "mksh", "csh", "bsd-csh", "tcsh", "fish", "busybox"}, name) && len(procinfo.Children(pid)) > 0
}

// expire terminates a job whose time is up.
func (tl *timeLimit) expire() {
	j := tl.j
	if !j.lease.lapsed() { // otherwise jobLease.extend sets the alarm again
		j.mu.Lock()
		why := tl.exceeded()
		j.mu.Unlock()
		j.terminate(why)
	}
}

// exceeded returns the end of a job that has exceeded its time limit.
func (tl *timeLimit) exceeded() *proto.Ending {
	return &proto.Ending{State: jobstate.Killed, Code: codeTimeout, Reason: jobstate.OverTime, Text: fmt.Sprintf("the time limit of %v was exceeded", time.Duration(tl.j.l.Timeout))}
}

// update gives the job the time limit that an update has set for its task, and reports whether it has that limit now.
func (tl *timeLimit) update(t *queuestate.Task) bool {
	j := tl.j
	if t.Limit == 0 {
		return true
	}
	moving := j.move.Status() != "" // the time left is on its way to another node
	j.mu.Lock()
	limit := max(t.Limit, 0)
	if same := limit == j.l.Timeout; same || moving || !j.started {
		if j.mu.Unlock(); !same {
			j.move.StopCopying("its time limit was changed") // the old one might end it meanwhile
		}
		return same
	}
	var left time.Duration
	switch change := time.Duration(limit - j.l.Timeout); {
	case tl.left != 0:
		left = tl.left + change
	case tl.deadline != 0:
		left = tl.deadline.Sub(clock.Now()) + change
	case t.Want == queuestate.Suspend: // without a limit, only the queue has counted the job's time
		left = time.Duration(limit - t.Ran)
	default:
		left = time.Duration(limit - t.Ran - max(j.m.cfg.Clock.Wall().UnixNano()-t.Changed, 0))
	}
	if left = max(left, 1); limit == 0 {
		left = 0
	}
	if j.l.Timeout, tl.deadline = limit, 0; j.suspension.activeLocked() {
		tl.left = left
	} else if left != 0 {
		tl.expireIn(left)
	}
	tl.setAlarms()
	j.mu.Unlock()
	j.meta.saveChange()
	return true
}
