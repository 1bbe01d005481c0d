package queuestate

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// The transitions of a task. Each changes an Active and its Submission in place; the caller stores both.
//
//	pending ──Place──► placed ──Report──► ended
//	                    ▲  │                ▲
//	              Place │  ▼ Report         │ Abandon
//	                  unplaced ─────────────┘

// Effect is what the caller of a transition must store besides the task and its submission.
type Effect struct {
	Charge Charge
	Record *Record // not nil if the task has ended; the submission's counts have then changed
	Used   Learned // by a task that completed
	Run    Ended   // for Remember and Capacity.Learn
}

// Placed reports whether the task has an allocation.
func (t *Task) Placed() bool { return len(t.Nodes) > 0 }

// Place applies a Start to a task that is unplaced, or to the zero Active for a pending one. It reports whether the
// Start applies, and changes nothing otherwise.
func (a *Active) Place(s *Submission, start *Start, now int64) bool {
	_, allowed := s.Request.Layout(len(start.Nodes))
	if len(start.Shares) > 0 {
		allowed = s.Request.Split != nil && len(start.Nodes) <= int(s.Request.Split.Nodes)
	}
	if !allowed || !a.take(s, start.Job, now) {
		return false
	}
	a.Nodes, a.Each, a.GPUs, a.Partition, a.Changed = start.Nodes, start.Each, start.GPUs, start.Partition, now
	a.Shares, a.Starts = start.Shares, a.Starts+1
	a.Record.Node, a.Record.Receipt, a.Record.Start = start.Nodes[0], start.Receipt, now
	return true
}

// take reports whether a task may be placed or sent away. If so, it makes a pending one active.
func (a *Active) take(s *Submission, job ids.Job, now int64) bool {
	if s.Held || a.Placed() || a.Away != nil || a.Job == 0 && !s.activate(job) {
		return false
	}
	if a.Job == 0 {
		a.Task = Task{Job: job, Submission: s.ID, Start: now}
		a.Record = jobstate.Job{
			ID: job, Incarnation: 1, Home: s.Home, State: jobstate.Waiting,
			Spec: jobstate.Spec{UID: s.UID, Name: s.Name, Argv: s.Argv, Cwd: s.Cwd, Detached: true, Restart: true},
		}
	}
	return true
}

// Order gives a placed task an order other than Move, and reports whether that changed it. Nothing replaces Stop, and
// only Stop replaces Requeue.
func (a *Active) Order(want Want, why string, now int64) (charge Charge, changed bool) {
	if !a.MayRun() || want == a.Want || a.Want >= Requeue && want < a.Want {
		return Charge{}, false
	}
	if want == Suspend || a.Want == Suspend {
		charge = a.stopClock(now)
	}
	a.Want, a.Why, a.Move = want, why, nil
	return charge, true
}

// OrderMove has a task that runs or is suspended migrate, and reports whether it can. A gang cannot.
func (a *Active) OrderMove(to Transfer, why string, now int64) bool {
	if len(a.Nodes) != 1 || a.Nodes[0] == to.To || a.Want > Suspend || a.Record.State != jobstate.Running {
		return false
	}
	to.Suspended = a.Want == Suspend
	a.Order(Move, why, now) // it charges nothing, because the task goes on running or has not run
	a.Move = &to
	return true
}

// RefuseMove records that the ordered migration has failed.
func (a *Active) RefuseMove(why string, now int64) Charge {
	if a.Want != Move {
		return Charge{}
	}
	back := Run
	if a.Move.Suspended {
		back = Suspend
	}
	a.Stuck = now
	charge, _ := a.Order(back, why, now)
	return charge
}

// RefuseEviction records that the task cannot be checkpointed.
func (a *Active) RefuseEviction(why string) {
	a.Unsavable = true
	if a.Want == Evict {
		a.Want, a.Why = Run, why
	}
}

// stopClock adds the time since Changed to Ran if the task was running, and returns the charge for that time.
func (t *Task) stopClock(now int64) (c Charge) {
	if t.Placed() && t.Want != Suspend && now > t.Changed {
		c = Charge{From: t.Changed, To: now, Each: t.Each, Nodes: len(t.Nodes)}
		t.Ran = addTimes(t.Ran, now-t.Changed)
	}
	t.Changed = now
	return c
}

// addTimes adds durations without overflow, which a clock that keeps jumping could cause.
func addTimes(a, b int64) int64 { return a + min(b, math.MaxInt64-a) }

// Report applies a node's report about the task's job. A refused report changes nothing.
func (a *Active) Report(s *Submission, report jobstate.Job, from ids.Node, now int64) (Effect, *jobstate.Refusal) {
	if report.State == jobstate.Waiting {
		return Effect{}, &jobstate.Refusal{Class: errs.Stale, Why: fmt.Sprintf("job %d is queued, so only the scheduler places it", a.Job)}
	}
	if a.Away != nil {
		return Effect{}, &jobstate.Refusal{Class: errs.Stale, Why: fmt.Sprintf("job %d is at site %s", a.Job, a.Away.Site)}
	}
	patience := report.Spec.Patience // only the node reads the launch specification
	report.Home, report.Spec = a.Record.Home, a.Record.Spec
	report.Spec.Patience = patience
	if len(report.Receipt) == 0 {
		report.Receipt = a.Record.Receipt
	}
	next := a.Record
	if _, no := next.Apply(report, from); no != nil {
		return Effect{}, no
	}
	if report.State != jobstate.Running {
		return a.endRun(s, report, now), nil
	}
	a.Record = next
	if a.Nodes[0] != next.Node { // it has migrated
		a.Nodes = append([]ids.Node{next.Node}, a.Nodes[1:]...)
		if a.Want == Move {
			a.Order(Run, "", now)
		}
	}
	return Effect{}, nil
}

// Lose ends the run of a placed task as if its node had died.
func (a *Active) Lose(s *Submission, why string, now int64) Effect {
	end := a.Record
	end.State, end.Text = jobstate.Lost, why
	return a.endRun(s, end, now)
}

// Abandon ends an unplaced task.
func (a *Active) Abandon(s *Submission, outcome Outcome, why string, now int64) Effect {
	end := a.Record
	end.State, end.Text = jobstate.Killed, why
	return a.finish(s, end, outcome, now)
}

// endRun ends an incarnation. The job record must accept the report end.
func (a *Active) endRun(s *Submission, end jobstate.Job, now int64) Effect {
	run := a.judge(&end, now)
	e := a.follow(s, end, now)
	e.Run = run
	return e
}

// follow decides what follows the end of an incarnation.
func (a *Active) follow(s *Submission, end jobstate.Job, now int64) Effect {
	lost := end.State == jobstate.Lost
	switch {
	case !a.Placed(), a.Want == Stop:
		end.Text = cmp.Or(a.Why, end.Text, "cancelled")
		return a.finish(s, end, Cancelled, now)
	case lost && end.Cause == jobstate.Declined:
		if !slices.Contains(a.Declined, end.Node) {
			a.Declined = append(slices.Clip(a.Declined), end.Node)
		}
		a.Starts--
		a.Changed = now // it never ran, so it is not charged
	case a.Want == Requeue:
		end.Text = cmp.Or(a.Why, "requeued")
	case end.Cause == jobstate.OverTime:
		return a.finish(s, end, Timeout, now)
	case end.Cause == jobstate.OverMemory:
		return a.finish(s, end, OutOfMemory, now)
	case lost && s.Request.NoRestart && a.Want != Evict && a.Record.State == jobstate.Running:
		return a.finish(s, end, NodeFailed, now)
	case lost:
	case end.ExitCode() == 0:
		return a.finish(s, end, Completed, now)
	case end.State == jobstate.Exited && a.Failures < s.Request.Retries:
		a.Failures++
		how := fmt.Sprintf("exited with code %d", end.Code)
		if end.Signal != 0 {
			how = fmt.Sprintf("was ended by signal %d", end.Signal)
		}
		end.Text = fmt.Sprintf("attempt %d of %d %s on node %v", a.Failures, s.Request.Retries+1, how, end.Node)
	default:
		return a.finish(s, end, Failed, now)
	}
	return a.requeue(end, now)
}

// requeue begins the next incarnation, without a node. To the job record, every such end is a loss.
func (a *Active) requeue(end jobstate.Job, now int64) Effect {
	charge := a.stopClock(now)
	end.State, end.Code, end.Signal, end.Peak, end.Cause = jobstate.Lost, 0, 0, 0, 0
	a.record(end)
	a.Nodes, a.Each, a.GPUs, a.Want, a.Why, a.Move = nil, Amount{}, nil, Run, "", nil
	a.Shares, a.Earlier, a.Ran = nil, addTimes(a.Earlier, a.Ran), 0
	return Effect{Charge: charge}
}

// record applies the end of the current incarnation to the job record, which always accepts it.
func (a *Active) record(end jobstate.Job) {
	if _, no := a.Record.Apply(end, end.Node); no != nil {
		panic("the record of a task refuses its end: " + no.Why)
	}
}

// endedSteps returns the steps of a job that has ended. Those that still run were lost with it.
func endedSteps(steps []jobstate.Step, end int64) []jobstate.Step {
	steps = slices.Clone(steps)
	for i := range steps {
		if s := &steps[i]; s.State == jobstate.StepRunning {
			s.State, s.End = jobstate.StepCancelled, max(end, s.Start)
		}
	}
	return steps
}

// signalBase plus the number of a signal is the exit code that a shell gives for it.
const signalBase = 128

// finish ends the task. Unless it completed, neither its job record nor its Record reads as a success.
func (a *Active) finish(s *Submission, end jobstate.Job, outcome Outcome, now int64) Effect {
	if outcome != Completed && outcome != Failed {
		end.State = jobstate.Killed
	}
	if end.State == jobstate.Killed && end.Code == 0 {
		end.Code = jobstate.CodeFailed
		if end.Signal != 0 {
			end.Code = signalBase + end.Signal
		}
	}
	end.End = cmp.Or(end.End, now)
	nodes := a.Nodes
	if before := a.Record.Before; !a.Placed() && a.Starts > 0 && len(before) > 0 {
		nodes = before[:1] // the later ones never ran it
	}
	e := Effect{Charge: a.stopClock(now)}
	a.record(end)
	e.Record = &Record{
		Job: a.Job, Submission: s.ID, Outcome: outcome, Code: int32(end.Code), Signal: int32(end.Signal), Text: end.Text,
		Nodes: nodes, Each: a.Each, Start: a.Start, End: max(now, a.Start), Ran: addTimes(a.Earlier, a.Ran),
		CPU: end.CPU, Peak: end.Peak, Starts: a.Starts, Partition: a.Partition, Steps: endedSteps(a.Record.Steps, end.End), Migrations: a.Record.Migrations,
	}
	s.Active--
	if outcome == Completed {
		ran := a.Ran
		if s.Request.Checkpoints { // the last run continued the earlier ones
			ran = e.Record.Ran
		}
		e.Used = Learned{Memory: min(max(end.Peak, 0), MaxMemory), Time: min(ran, MaxTime)}
		s.Learned = s.Learned.Max(e.Used)
		s.Completed++
	} else if s.FirstBad == 0 {
		s.FirstBad, s.Code = a.Job, int32(end.ExitCode())
	}
	return e
}
