package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// part is an attached job that a job has started for srun, an MPI launcher or a spread program. The job's node is
// the part's home, and so learns how it ends.
type part struct {
	of     *job
	id     ids.Job
	node   ids.Node
	caller int  // its front end
	srun   int  // of the step that has started it, or 0
	relays bool // of that step
	child  bool // it is an invocation of a spread program, and belongs to no step

	// of.steps.mu guards what follows.
	abandoned bool // its caller has gone, and its node is killing it
	ended     bool
}

// immobilePart is proto.Batch.Immobile of a part or a session.
const immobilePart = "it runs in the allocation of a queued job"

// Forget removes the part from its job.
func (p *part) Forget() {
	t := &p.of.steps
	t.mu.Lock()
	defer t.mu.Unlock()
	t.parts = slices.DeleteFunc(t.parts, func(other *part) bool { return other == p })
}

// addPart registers the command id, which the process caller starts on a node, as a part of the job.
func (t *stepTable) addPart(id ids.Job, node ids.Node, caller int) *part {
	p := &part{of: t.j, id: id, node: node, caller: caller}
	above := ancestors(caller)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.adopt()
	for _, s := range t.running() { // the innermost comes last
		if live := t.live[s.Number]; live != nil && above[live.srun] {
			p.srun, p.relays = live.srun, live.relays
		}
	}
	t.parts = append(t.parts, p)
	return p
}

// Abandon keeps a part whose caller has gone for as long as its node may need to kill it.
func (p *part) Abandon() {
	t := &p.of.steps
	t.mu.Lock()
	defer t.mu.Unlock()
	p.abandoned = true
	time.AfterFunc(proto.KillTimeout, p.Forget)
}

// Ended adds the part's usage, and its want of memory, to its job and its step.
func (p *part) Ended(e *proto.Ending) {
	t, starved := &p.of.steps, ""
	if e.Starved {
		starved = cutReason(fmt.Sprintf("on node %v: %s", p.node, cmp.Or(e.Text, "out of memory")))
	}
	t.addUsage(jobstate.Parts{CPU: e.CPU, Peak: e.Peak, Starved: starved})
	t.mu.Lock()
	defer t.mu.Unlock()
	p.ended = true
	t.updateRunning(func(s *jobstate.Step) {
		if live := t.live[s.Number]; live != nil && live.srun == p.srun {
			if s.CPU, s.Peak = s.CPU+e.CPU, max(s.Peak, e.Peak); e.Starved {
				s.Fate = jobstate.StepOutOfMemory
			}
		}
	})
	if e.Starved {
		p.of.meta.saveChange()
	}
}

// addUsage adds the usage of a part or a session to the job's record.
func (t *stepTable) addUsage(more jobstate.Parts) {
	j := t.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if sum := &j.rec.Local.Parts; !closed(j.over) {
		sum.CPU, sum.Peak, sum.Starved = sum.CPU+more.CPU, max(sum.Peak, more.Peak), cmp.Or(sum.Starved, more.Starved)
	}
}

// includeParts adds the job's parts to its record and to its end. If one of them ran out of memory, the job has failed
// even if its script went on, because other jobs may depend on its results. j.mu is held.
func (t *stepTable) includeParts(e *proto.Ending) *proto.Ending {
	j := t.j
	parts, sum := &j.rec.Local.Parts, *e
	j.rec.CPU, j.rec.Peak = j.rec.CPU+parts.CPU, max(j.rec.Peak, parts.Peak)
	if parts.Starved != "" && e.State == jobstate.Exited {
		sum = proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGKILL), Reason: jobstate.OverMemory, Starved: true, Text: parts.Starved, Taken: e.Taken}
	}
	if sum.CPU = j.rec.CPU; j.rec.Local.Allocation != 0 {
		sum.Peak = j.rec.Peak
	}
	if j.rec.Local.Child { // its parent's record gets the time, and the user must not be charged twice
		j.rec.CPU = 0
	}
	return &sum
}

// owner returns the user in whose name the part is signalled. A caller that reattaches can name any job as its part.
func (p *part) owner() uint32 { return p.of.record().Spec.UID }

// signal signals the part's tasks.
func (p *part) signal(rpc proto.RPC, r proto.SignalReq) error {
	if r.Target = proto.ToTasks; p.relays && r.Signal != int(unix.SIGKILL) {
		r.Target = proto.ToRanks
	}
	ctx, cancel := context.WithTimeout(context.Background(), proto.AskTimeout)
	defer cancel()
	_, err := rpc.Call(ctx, p.node, proto.MethodSignal, proto.SignalReq{Job: p.id, UID: p.owner(), Signal: r.Signal, Target: r.Target, Grace: r.Grace}, nil, nil)
	if errs.Has(err, errs.NotFound) || errs.Has(err, errs.Stale) { // it is starting or ending
		// The caller may be gone, and its PID reused.
		if w := p.of.session.worker(); w != nil && ancestors(p.caller)[w.task.PID()] {
			unix.Kill(p.caller, unix.Signal(r.Signal))
		}
		return nil
	}
	if err != nil { // not Stale, after which the caller would repeat the signal for the other processes too
		return errs.E(errs.Unavailable, "", "", "the signal may not have reached the tasks on node %v: %s", p.node, errs.Line(err))
	}
	return nil
}

// killParts kills the job's parts, and waits until they have ended or their nodes count as unresponsive.
func (t *stepTable) killParts(*exitState) {
	t.mu.Lock()
	parts := slices.Clone(t.parts)
	t.mu.Unlock()
	if len(parts) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), proto.KillTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, p := range parts {
		wg.Go(func() { // after a failure, the part ends with its lease
			_, err := t.j.m.cfg.RPC.Call(ctx, p.node, proto.MethodKill, proto.KillReq{Job: p.id, UID: p.owner(), Signal: int(unix.SIGKILL)}, nil, nil)
			if !errs.Has(err, errs.Permission) {
				t.j.m.cfg.RPC.Call(ctx, p.node, proto.MethodWait, proto.WaitReq{Job: p.id}, nil, nil)
			}
		})
	}
	wg.Wait()
}
