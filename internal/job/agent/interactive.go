package agent

import (
	"cmp"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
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

func (j *job) interactive() bool { return j.l.Batch != nil && j.l.Batch.Interactive }

// worker returns the job that has j's processes: its session, or else j. It is nil while that session is not here.
func (j *job) worker() *job {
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
	case !a.interactive() || a.record().Spec.UID != l.UID:
		return nil, errs.E(errs.Invalid, "", "", "job %d is not an interactive job of this user", l.Allocation)
	case a.recovered: // its variables were in the previous daemon's memory
		return nil, errs.E(errs.Invalid, "", "", "the daemon of node %v was restarted after job %d had started", m.cfg.Self, l.Allocation)
	}
	l.Limits, l.Program.Env, l.Guest = a.l.Limits, a.l.Program.Env, true
	l.Limits.Bind = true
	return a, nil
}

// beginSession makes a job that is about to start the session of its allocation, if it is meant to be.
func (j *job) beginSession() error {
	a := j.allocation
	if a == nil {
		return nil
	}
	for !(movable{a}).Started() && !closed(a.over) && !closed(a.left) { // only a job that has started ends its session; its start is bounded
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
		a.rec.Local.Session = j.l.Job
	}
	a.mu.Unlock()
	if err == nil {
		a.saveChange()
	}
	return err
}

// holdAllocation ends an interactive job as its session ends.
func (j *job) holdAllocation() {
	for waited := time.Duration(0); ; waited += sessionLook {
		id := j.record().Local.Session
		session, last, known := j.m.find(id)
		var over <-chan struct{}
		next := time.After(sessionLook)
		switch {
		case session != nil && closed(session.over):
			j.endWith(session.record())
			return
		case session != nil:
			over, next = session.over, nil
		case known:
			j.endWith(last)
			return
		case id == 0 && waited > sessionWait:
			j.endWith(jobstate.Job{Text: fmt.Sprintf("its caller did not use the allocation within %v", sessionWait)})
			return
		case id != 0 && j.m.strays.none():
			j.endWith(jobstate.Job{Text: fmt.Sprintf("its command ended while node %v had no daemon", j.m.cfg.Self)})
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

// endWith ends an interactive job with the result of its session, unless it is being terminated.
func (j *job) endWith(session jobstate.Job) {
	j.addParts(jobstate.Parts{CPU: session.CPU, Peak: session.Peak})
	e := &proto.Ending{State: jobstate.Exited, Code: session.Code, Signal: session.Signal, Text: session.Text, Reason: session.Cause}
	if session.State != jobstate.Exited {
		e.State, e.Code = jobstate.Killed, cmp.Or(e.Code, jobapi.CodeFailed)
	}
	j.overrule(e)
	j.kill(nil)
}

// overrule makes e the job's end, whatever its program does, unless it has another reason to end.
func (j *job) overrule(e *proto.Ending) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why == nil {
		j.why, j.overruled = e, true
	}
}

// hangUp tells the session of an interactive job why that is being terminated. A shell ignores TERM, so the program of
// a session without steps also gets HUP.
func (j *job) hangUp(why *proto.Ending) {
	if session := j.worker(); session != nil && session != j {
		if session.overrule(why); len(j.runningSteps()) == 0 {
			j.signalSome(proto.SignalReq{Signal: int(unix.SIGHUP), Target: proto.ToScript, Grace: int64(queuedGrace)})
		}
	}
}

// callerHungUp terminates the interactive job of which j is the session, so that a program which ignores HUP does not
// hold the allocation for nobody.
func (j *job) callerHungUp() {
	if a := j.m.parent(j.record().Local.Allocation); a != nil && a.worker() == j {
		go a.terminate(&proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGHUP), Text: "the job's terminal was closed"})
	}
}

// endSession kills the session of an interactive job whose program has ended, and waits for its end.
func (j *job) endSession() {
	session := j.worker()
	if session == nil || session == j || closed(session.over) {
		return
	}
	session.kill(cmp.Or(j.killed(), proto.Killed(fmt.Sprintf("job %d, whose allocation it used, has ended", j.l.Job))))
	select {
	case <-session.over:
	case <-time.After(proto.KillTimeout):
	}
}
