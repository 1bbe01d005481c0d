package agent

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/proto"
)

const (
	// killAfter is how long a job whose time is up has between TERM and KILL, as under timeout -k 2.
	killAfter = 2 * time.Second
	// queuedGrace is the same for a queued job, also when it is cancelled. Batch scripts save their work in that time.
	queuedGrace = 10 * time.Second
)

// kill ends the job and everything in it at once. The first reason that is not nil is kept.
func (j *job) kill(why *proto.Ending) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why == nil {
		j.why = why
	}
	if !closed(j.doomed) {
		close(j.doomed)
	}
	j.task.Kill()
}

// killed returns why the job was killed, or nil.
func (j *job) killed() *proto.Ending {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.why
}

// whyStreamsClosed says what may have kept a job's output from its home, or "" if that is unknown. The job's record does
// not say it if the program had exited by itself just before the kill.
func (j *job) whyStreamsClosed() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why != nil {
		return j.why.Text
	}
	return j.lease.expired()
}

// killAndWait kills the job, and waits up to proto.KillTimeout for the manager to release it.
func (j *job) killAndWait(why string) {
	j.kill(j.m.killed(why))
	select {
	case <-j.left:
	case <-time.After(proto.KillTimeout):
	}
}

// abandon kills a job that the cluster state has given up, and reports whether it has. It leaves a migration to end first.
func (j *job) abandon(why string) bool {
	if j.move.Status() != "" {
		return false
	}
	j.kill(proto.Killed(why))
	return true
}

// overrule makes e the job's end, whatever its program does, unless it has another reason to end.
func (j *job) overrule(e *proto.Ending) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why == nil {
		j.why, j.overruled = e, true
	}
}

// terminate sends TERM, and KILL after a grace period. The job ends as why says, whatever its exit status is.
func (j *job) terminate(why *proto.Ending) {
	grace := killAfter
	if j.queued {
		grace = queuedGrace
	}
	j.terminateWithin(why, grace)
}

// terminateWithin is terminate with a given grace period.
func (j *job) terminateWithin(why *proto.Ending, grace time.Duration) {
	j.mu.Lock()
	skip := closed(j.over) || j.overruled || j.suspension.activeLocked() // a move or a suspension has stopped its clock
	if !skip && j.why == nil {
		j.why, j.overruled = why, true
	}
	j.mu.Unlock()
	if skip {
		return
	}
	j.meta.saveChange() // the program may exit with 0 while no daemon runs
	j.session.hangUp(why)
	j.steps.signalAll(int(unix.SIGTERM), grace+j.patience()) // the shim's own limit also runs while the job is frozen
	j.steps.signalAll(int(unix.SIGCONT), 0)                  // a stopped process hears it too
	if j.endsWithin(grace) {
		return
	}
	j.steps.signalAll(int(unix.SIGKILL), 0) // what it has written is still delivered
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
		if j.lease.lapsed() && !j.isReplica() && frozen < j.patience() {
			frozen += graceStep
		} else {
			grace -= graceStep
		}
	}
	return false
}
