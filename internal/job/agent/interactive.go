package agent

import (
	"cmp"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// The program of an interactive job only holds the allocation. The work is done by its session: an attached job on the
// first node, which has the caller's terminal and streams, and the allocation's limits and variables. Each of the two
// ends when the other does.

const (
	// sessionWait is how long an interactive job holds its allocation for a caller that may have died in the queue.
	sessionWait = 30 * time.Second
	// sessionLook is how often it looks for a session that has yet to start, or to return after a daemon restart.
	sessionLook = 50 * time.Millisecond
)

// interactiveSession ties an interactive job and its session together. Each of the two jobs has one.
type interactiveSession struct {
	j          *job
	allocation *job // the interactive job whose session j is to be, or nil
}

// watch has an interactive job end with its session.
func (is *interactiveSession) watch() {
	if is.isAllocation() {
		go is.holdAllocation()
	}
}

// isAllocation reports whether the job is an interactive job, as opposed to its session or any other job.
func (is *interactiveSession) isAllocation() bool {
	return is.j.l.Batch != nil && is.j.l.Batch.Interactive
}

// worker returns the job that has j's processes: its session, or else j. It is nil while that session is not here.
func (is *interactiveSession) worker() *job {
	j := is.j
	if id := j.record().Local.Session; id != 0 {
		return j.m.parent(id)
	}
	return j
}

// enterAllocation completes the launch of a part or a session, and returns the allocation of the latter.
func (m *Manager) enterAllocation(l *proto.Launch) (*job, error) {
	if l.Allocation == 0 {
		return nil, nil
	}
	if l.Batch = (&proto.Batch{Immobile: immobilePart}); l.Limits != (jobstate.Limits{}) {
		l.Limits.Bind = true
		return nil, nil
	}
	a, err := m.running(l.Allocation, l.UID)
	switch {
	case err != nil:
		return nil, errs.E(errs.Invalid, "", "", "cannot use the allocation: %s", errs.Line(err))
	case !a.session.isAllocation() || a.record().Spec.UID != l.UID:
		return nil, errs.E(errs.Invalid, "", "", "job %d is not an interactive job of this user", l.Allocation)
	case a.recovered: // its variables were in the previous daemon's memory
		return nil, errs.E(errs.Invalid, "", "", "the daemon of node %v was restarted after job %d had started", m.cfg.Self, l.Allocation)
	}
	l.Limits, l.Program.Env, l.Guest = a.l.Limits, a.l.Program.Env, true
	l.Limits.Bind = true
	return a, nil
}

// begin makes a job that is about to start the session of its allocation, if it is meant to be.
func (is *interactiveSession) begin(*driver.Spec) error {
	a := is.allocation
	if a == nil {
		return nil
	}
	for !a.hasStarted() && !closed(a.over) && !closed(a.left) { // only a job that has started ends its session; its start is bounded
		time.Sleep(sessionLook / 10)
	}
	a.mu.Lock()
	var err error
	switch {
	case a.why != nil || !a.started || closed(a.over):
		err = fmt.Errorf("job %d has ended", a.l.Job)
	case a.rec.Local.Session != 0:
		err = fmt.Errorf("job %d already has a command", a.l.Job)
	default:
		a.rec.Local.Session = is.j.l.Job
	}
	a.mu.Unlock()
	if err == nil {
		a.meta.saveChange()
	}
	return err
}

// holdAllocation ends an interactive job as its session ends.
func (is *interactiveSession) holdAllocation() {
	j := is.j
	for waited := time.Duration(0); ; waited += sessionLook {
		id := j.record().Local.Session
		session, last, known := j.m.find(id)
		var over <-chan struct{}
		next := time.After(sessionLook)
		switch {
		case session != nil && closed(session.over):
			is.endAllocation(session.record())
			return
		case session != nil:
			over, next = session.over, nil
		case known:
			is.endAllocation(last)
			return
		case id == 0 && waited > sessionWait:
			is.endAllocation(jobstate.Job{Text: fmt.Sprintf("its caller did not use the allocation within %v", sessionWait)})
			return
		case id != 0 && j.m.strays.none():
			is.endAllocation(jobstate.Job{Text: fmt.Sprintf("its command ended while node %v had no daemon", j.m.cfg.Self)})
			return
		}
		select {
		case <-over:
		case <-next:
		case <-j.left:
			return
		}
	}
}

// endAllocation ends an interactive job with the result of its session, unless it is being terminated.
func (is *interactiveSession) endAllocation(session jobstate.Job) {
	j := is.j
	j.steps.addUsage(jobstate.Parts{CPU: session.CPU, Peak: session.Peak})
	e := &proto.Ending{State: jobstate.Exited, Code: session.Code, Signal: session.Signal, Text: session.Text, Reason: session.Cause}
	if session.State != jobstate.Exited {
		e.State, e.Code = jobstate.Killed, cmp.Or(e.Code, jobapi.CodeFailed)
	}
	j.overrule(e)
	j.kill(nil)
}

// hangUp tells the session of an interactive job why that is being terminated. A shell ignores TERM, so the program of
// a session without steps also gets HUP.
func (is *interactiveSession) hangUp(why *proto.Ending) {
	j := is.j
	if session := is.worker(); session != nil && session != j {
		if session.overrule(why); len(j.steps.running()) == 0 {
			j.steps.signal(proto.SignalReq{Signal: int(unix.SIGHUP), Target: proto.ToScript, Grace: int64(queuedGrace)})
		}
	}
}

// callerHungUp terminates the interactive job of which j is the session, so that a program which ignores HUP does not
// hold the allocation for nobody.
func (is *interactiveSession) callerHungUp() {
	j := is.j
	if a := j.m.parent(j.record().Local.Allocation); a != nil && a.session.worker() == j {
		go a.terminate(&proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGHUP), Text: "the job's terminal was closed"})
	}
}

// kill kills the session of an interactive job whose program has ended, and waits for its end.
func (is *interactiveSession) kill(*exitState) {
	j := is.j
	session := is.worker()
	if session == nil || session == j || closed(session.over) {
		return
	}
	session.kill(cmp.Or(j.killed(), proto.Killed(fmt.Sprintf("job %d, whose allocation it used, has ended", j.l.Job))))
	select {
	case <-session.over:
	case <-time.After(proto.KillTimeout):
	}
}
