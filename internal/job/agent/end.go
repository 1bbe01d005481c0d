package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/proto"
)

// A job ends here. Its supervisor calls await and then conclude, which runs the hooks and calls finish. A job that
// never ran ends in neverBegan or finishUnstarted, and one that has migrated away in movable.MovedTo.

// exitState is what the hooks share once a job's processes have ended.
type exitState struct {
	driver.Exit
	exited  bool       // the program has ended by itself, and its status counts
	code    int        // its exit code, if so
	flush   bool       // the job's writes must be durable before anybody learns of the end
	sandbox func() int // returns the PID of the job's sandbox

	// The hooks set these.
	warning    string        // for the user of a job that has exited
	unflushed  error         // why the job's writes may be lost
	unlaunched *proto.Ending // the end of a queued job of which only the launcher has run
}

// run runs the hooks of a phase.
func (x *exitState) run(phase []func(*exitState)) {
	for _, hook := range phase {
		hook(x)
	}
}

// warnings returns what the user must know about a job that has exited.
func (x *exitState) warnings() string {
	if len(x.Status.Leftovers) == 0 {
		return x.warning
	}
	text := fmt.Sprintf("the command left background processes (%s), which were killed; end it with wait to let them finish",
		printable.String(strings.Join(x.Status.Leftovers, ", ")))
	return strings.TrimSuffix(text+"; "+x.warning, "; ")
}

// await waits for the program's end, and for that of everything it has started. It fails if ctx ends first.
func (j *job) await(ctx context.Context, stopped func(*jobapi.Stopped)) (driver.Exit, error) {
	runHooks(j.hooks.running)
	exit, err := j.task.Wait(ctx, stopped)
	runHooks(j.hooks.afterWait)
	if err == nil && exit.Draining == nil {
		j.reap()
	} else if err == nil {
		j.author.end()
	}
	return exit, err
}

// moved reports whether the processes that have ended were only what a migration left behind. It waits while
// that is in doubt.
func (j *job) moved() bool {
	j.move.AwaitOwner()
	return closed(j.over)
}

// conclude makes the record final after await. With flush, the job's writes are made durable first.
func (j *job) conclude(exit driver.Exit, flush bool) {
	x := &exitState{Exit: exit, exited: exit.Status != nil, flush: flush, sandbox: j.task.PID}
	if x.exited {
		x.code = exit.Status.Code
	}
	x.run(j.hooks.exited)
	j.mu.Lock()
	defer j.mu.Unlock()
	if closed(j.over) { // it has moved after all
		return
	}
	e := j.classifyExit(x)
	if j.rec.Peak = exit.Peak; x.exited {
		j.rec.CPU = j.rec.Local.CPUBefore + exit.Status.CPU
	}
	for _, hook := range j.hooks.ending {
		e = hook(x, e)
	}
	j.finish(e)
}

// classifyExit returns how the job has ended, before the hooks amend that. j.mu is held.
func (j *job) classifyExit(x *exitState) *proto.Ending {
	e, status := j.why, x.Status
	switch {
	case j.overruled:
	case x.OverLimit:
		e = j.memory.exceeded(x.Exit)
	case x.unlaunched != nil:
		e = x.unlaunched
	case status != nil && status.Problem != "":
		e = proto.Killed(status.Problem)
	case status != nil && status.Stragglers && j.rec.Local.Child:
		e = proto.Killed("the program left background processes running on another node, whose work may be incomplete; do not spread it")
	case status != nil && status.Stragglers:
		e = proto.Killed("the command left background processes running, whose work may be incomplete")
	case status != nil:
		e = &proto.Ending{State: jobstate.Exited, Code: status.Code, Signal: status.Signal, Text: x.warnings(), Taken: status.Taken, Peak: status.Peak}
		if x.Starved {
			j.memory.blame(e)
		}
	case e == nil: // its lease has expired, or it was killed from outside
		e = proto.Killed(fmt.Sprintf("the job was killed on node %v", j.m.cfg.Self))
		if why := j.lease.expired(); why != "" {
			e.Text += ": " + why
		}
		if x.Starved {
			j.memory.blame(e)
		}
	}
	return e
}

// concludeRecovered is conclude for a detached job of an earlier daemon, whose program may have ended while no daemon
// ran. A stranded job may have run without the mount.
func (j *job) concludeRecovered(mt jobdir.Meta, exit driver.Exit, seenAlive, stranded bool) {
	m := j.m
	e := proto.Killed(fmt.Sprintf("the job was killed on node %v", m.cfg.Self))
	if mt.Boot != clock.BootID() { // even if it exited, its writes may have been lost with the power
		e = &proto.Ending{State: jobstate.Lost, Text: fmt.Sprintf("node %v went down while the job ran", m.cfg.Self)}
	} else if s := exit.Status; s != nil {
		e = &proto.Ending{State: jobstate.Exited, Code: s.Code, Signal: s.Signal, Peak: s.Peak}
	}
	if e.State != jobstate.Exited && !seenAlive {
		logs.DropZeros(j.dir)
	}
	x := &exitState{Exit: exit, exited: e.State == jobstate.Exited, flush: true, sandbox: func() int { return mt.Shim }}
	if !j.moved() {
		if x.run(j.hooks.recoveredExited); x.exited {
			e.Text = x.warnings()
		}
	}
	if exit.Starved {
		j.memory.blame(e)
	}
	j.reap() // before the flush, so that the file system knows that it is the job's last
	if exit.OverLimit && !x.exited {
		m.flush(context.Background(), m.cfg.Secure, j.from) // it has failed in any case
	} else if x.exited {
		x.code = e.Code
		if x.run(j.hooks.recoveredReaped); x.unflushed == nil && stranded {
			x.unflushed = errors.New(m.mountLost())
		}
		e = j.published.failIfLost(x, cmp.Or(x.unlaunched, e))
	}
	defer j.meta.excludeWrites()()
	j.mu.Lock()
	if closed(j.over) { // it has moved
		j.mu.Unlock()
		os.RemoveAll(j.dir)
		return
	}
	switch j.rec.Peak = exit.Peak; {
	case mt.Expired:
		e = j.limit.exceeded()
	case exit.OverLimit && !j.overruled:
		e = j.memory.exceeded(exit)
	case j.why != nil && (j.overruled || e.State == jobstate.Killed):
		e = j.why
	}
	j.finish(j.author.failIfUnflushed(x, e))
	mt.Record = j.rec
	j.mu.Unlock()
	jobdir.Write(j.dir, mt)
}

// finish makes the record final and reports it. j.mu is held.
func (j *job) finish(e *proto.Ending) {
	for _, hook := range j.hooks.final {
		e = hook(e)
	}
	j.rec.State, j.rec.Code, j.rec.Signal, j.rec.Text, j.rec.End = e.State, e.Code, e.Signal, e.Text, j.m.cfg.Clock.Wall().UnixNano()
	j.rec.Cause, j.fate = e.Reason, e
	close(j.over)
	j.m.count.ended(e.State)
	if e.State != jobstate.Exited || e.Starved {
		j.m.cfg.Log.Info("job ended abnormally", "job", j.l.Job, "reason", e.Text)
	}
	j.m.cfg.Registry.Put(j.rec)
}

// neverBegan makes the record of a job that has not started final. Only the job's caller learns of that.
func (j *job) neverBegan(e *proto.Ending) *proto.Ending {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.m.count.failed.Add(1)
	j.rec.State, j.rec.Code, j.rec.Signal, j.rec.End, j.rec.Text = max(e.State, jobstate.Exited), e.Code, e.Signal, j.m.cfg.Clock.Wall().UnixNano(), e.Text
	j.fate = e
	close(j.over)
	return e
}

// finishUnstarted makes the record of an incarnation that has not started final, and reports it to the cluster state.
func (j *job) finishUnstarted(e *proto.Ending) {
	if j.queued && e.Lacks {
		e = declinedTask(e.Text)
	}
	select {
	case <-j.over:
		j.m.cfg.Registry.Put(j.record())
	default:
		j.mu.Lock()
		defer j.mu.Unlock()
		j.finish(e)
	}
}

// declined reports whether the job did not begin because this node lacks something that it needs. Another node gets the
// job then.
func (j *job) declined() bool { return closed(j.over) && j.fate.Lacks }

// reap waits until nothing of the task is left. A stopping manager leaves behind what does not die.
func (j *job) reap() {
	cpu := j.task.Reap(j.m.late)
	if !closed(j.m.late) { // otherwise processes may be left
		j.author.end()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if cpu > 0 && j.rec.CPU == 0 && !(j.rec.Local.Child && closed(j.over)) {
		j.rec.CPU = int64(cpu)
	}
}
