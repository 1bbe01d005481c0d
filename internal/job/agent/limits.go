package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// codeTimeout is the exit code of a job whose time was up.
const codeTimeout = jobapi.CodeTimeout

const (
	// killAfter is how long a job whose time is up has between TERM and KILL, as under timeout -k 2.
	killAfter = 2 * time.Second
	// queuedGrace is the same for a queued job, also when it is cancelled. Batch scripts save their work in that time.
	queuedGrace = 10 * time.Second
)

// alarms are the timers of a job's time limit.
type alarms struct {
	on      bool // the program runs under this daemon
	warned  bool // Batch.Signal has been sent
	pending []*time.Timer
}

// limit ends the job when its time is up. The caller calls stop when the program has ended: what follows does not count.
func (j *job) limit() (stop func()) {
	set := func(on bool) {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.alarms.on = on
		j.setAlarms()
	}
	set(true)
	if task, ok := j.task.(driver.Batch); ok && j.outlivesKills() {
		task.Spare()
	}
	return func() { set(false) }
}

// outlivesKills reports whether the job continues after its memory limit has killed a process. Scripts for Slurm rely on
// that to record the failure. They need a time limit, because the other processes may wait for the lost one for ever.
func (j *job) outlivesKills() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.l.Batch != nil && j.l.Batch.Slurm && j.l.Timeout > 0 && j.l.Limits.Memory > 0
}

func (v movable) RecordMemoryKill() bool {
	if !v.j.outlivesKills() {
		return false
	}
	v.j.addParts(jobstate.Parts{Starved: v.j.overMemory(driver.Exit{}).Text})
	return true
}

// setAlarms makes the timers match j.timeout. j.mu is held.
func (j *job) setAlarms() {
	a := &j.alarms
	for _, t := range a.pending {
		t.Stop()
	}
	if a.pending = nil; !a.on || j.timeout == 0 {
		return
	}
	left := j.timeout.Sub(clock.Now())
	a.pending = append(a.pending, time.AfterFunc(left, j.expire))
	if b := j.batch(); b != nil && b.Signal != 0 {
		a.pending = append(a.pending, time.AfterFunc(left-time.Duration(b.Before), j.warn))
	}
}

// batch returns the job's Batch, without a signal that has been sent. j.mu is held.
func (j *job) batch() *proto.Batch {
	if !j.alarms.warned {
		return j.l.Batch
	}
	b := *j.l.Batch
	b.Signal = 0
	return &b
}

// warn sends Batch.Signal once. If the job migrates instead, its next node does that.
func (j *job) warn() {
	moving, lapsed := j.move.Busy(), j.lapsed()
	j.mu.Lock()
	a, b := &j.alarms, j.l.Batch
	due := a.on && !a.warned && j.frozen == nil && !lapsed && !closed(j.over)
	if due && moving {
		a.pending = append(a.pending[:1], time.AfterFunc(orderRetry, j.warn))
	} else if due {
		a.warned = true
	}
	j.mu.Unlock()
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
	err := j.signalSome(proto.SignalReq{Signal: b.Signal, Target: target})
	if err != nil && !closed(j.task.Done()) {
		j.m.cfg.Log.Warn("cannot warn a job of its time limit", "job", j.l.Job, "err", err)
	}
	j.saveChange()
}

// isShellWithChildren reports whether a process is a shell that waits for commands, and would die of their signal.
func isShellWithChildren(pid int) bool {
	exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	name := filepath.Base(strings.TrimSuffix(exe, " (deleted)"))
	return slices.Contains([]string{"sh", "bash", "dash", "zsh", "ksh", "ksh93", "mksh", "csh", "bsd-csh", "tcsh", "fish", "busybox"}, name) && len(procinfo.Children(pid)) > 0
}

// expire terminates a job whose time is up.
func (j *job) expire() {
	if !j.lapsed() { // otherwise extendLease sets the alarm again
		j.mu.Lock()
		why := j.overTime()
		j.mu.Unlock()
		j.terminate(why)
	}
}

// overTime returns the end of a job that has exceeded its time limit.
func (j *job) overTime() *proto.Ending {
	return &proto.Ending{State: jobstate.Killed, Code: codeTimeout, Reason: jobstate.OverTime, Text: fmt.Sprintf("the time limit of %v was exceeded", time.Duration(j.l.Timeout))}
}

// terminate sends TERM, and KILL after a grace period. The job ends as why says, whatever its exit status is.
func (j *job) terminate(why *proto.Ending) {
	grace := killAfter
	if j.queued {
		grace = queuedGrace
	}
	j.terminateWithin(why, grace)
}

func (j *job) terminateWithin(why *proto.Ending, grace time.Duration) {
	j.mu.Lock()
	skip := closed(j.over) || j.overruled || j.frozen != nil // a move or a suspension has stopped its clock
	if !skip && j.why == nil {
		j.why, j.overruled = why, true
	}
	j.mu.Unlock()
	if skip {
		return
	}
	j.saveChange() // the program may exit with 0 while no daemon runs
	j.hangUp(why)
	j.signalAll(int(unix.SIGTERM), grace+j.patience()) // the shim's own limit also runs while the job is frozen
	j.signalAll(int(unix.SIGCONT), 0)                  // a stopped process hears it too
	if j.endsWithin(grace) {
		return
	}
	j.signalAll(int(unix.SIGKILL), 0) // what it has written is still delivered
	select {
	case <-j.task.Done():
	case <-time.After(killAfter):
		j.kill(nil)
	}
}

// graceStep is the resolution of a grace period.
const graceStep = 100 * time.Millisecond

// endsWithin waits for the job's end. Up to its patience, time in which it is frozen does not count. A replica is
// terminated only for a shutdown, which must finish.
func (j *job) endsWithin(grace time.Duration) bool {
	for frozen := time.Duration(0); grace > 0; {
		select {
		case <-j.task.Done():
			return true
		case <-time.After(min(grace, graceStep)):
		}
		if j.lapsed() && !j.isReplica() && frozen < j.patience() {
			frozen += graceStep
		} else {
			grace -= graceStep
		}
	}
	return false
}

// overMemory returns the end of a job that has exceeded its memory limit.
func (j *job) overMemory(exit driver.Exit) *proto.Ending {
	limit := j.l.Limits.Memory
	asked, used := units.Bytes(uint64(limit)), "more than"
	if peak := units.Bytes(uint64(exit.Peak)); exit.Peak > limit && peak != asked {
		used = peak + " of"
	}
	e := &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGKILL), Reason: jobstate.OverMemory, Starved: true, Peak: exit.Peak,
		Text: fmt.Sprintf("out of memory: the job used %s the %s it asked for", used, asked)}
	if exit.Status != nil {
		e.Taken = exit.Status.Taken
	}
	return e
}

// blameMemory adds to the end of a job that the kernel has killed one of its processes to free memory. A queued
// job has then failed even if its script went on, because other jobs may depend on its results.
func (j *job) blameMemory(e *proto.Ending) {
	e.Starved = true
	text := fmt.Sprintf("a process of the job was killed on node %v: out of memory", j.m.cfg.Self)
	switch {
	case e.State != jobstate.Exited:
		e.Text = ""
	case e.Signal == int(unix.SIGKILL):
		text = e.Cause(j.m.cfg.Self.String())
	case (j.queued || j.l.Allocation != 0) && e.Code == 0 && e.Signal == 0:
		e.Code = jobapi.CodeSignal + int(unix.SIGKILL)
	}
	e.Text = strings.TrimSuffix(text+"; "+e.Text, "; ")
}
