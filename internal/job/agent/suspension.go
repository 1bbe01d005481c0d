package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
)

// thawMargin is how long its lease must still last for a job to be thawed. The shim enforces the lease from then on.
const thawMargin = 200 * time.Millisecond

// suspension freezes and thaws a job for the queue or for the node's owner.
type suspension struct {
	j      *job
	frozen *heldSignals // nil unless the job is suspended; guarded by j.mu
}

// heldSignals are the signals that a job has been sent during one suspension.
type heldSignals struct {
	held   []int // those that wait until a queued job resumes, each once; only appended to
	lethal bool  // a job that is not queued has got a lethal signal, and may need to run to handle it
}

func (sp *suspension) active() bool {
	sp.j.mu.Lock()
	defer sp.j.mu.Unlock()
	return sp.activeLocked()
}

func (sp *suspension) activeLocked() bool { return sp.frozen != nil }

// signals returns the signals of the current suspension, if there is one. j.mu is held.
func (sp *suspension) signals() heldSignals {
	if sp.frozen == nil {
		return heldSignals{}
	}
	return *sp.frozen
}

// suspend freezes the job and stops its clock.
func (sp *suspension) suspend(ctx context.Context) error {
	j := sp.j
	task, ok := j.task.(driver.Suspendable)
	if !ok {
		return errs.E(errs.NotSupported, "", "", "the job's driver cannot suspend it")
	}
	end := j.move.BeginCheckpoint(ctx) // a dump that begins later finds the job suspended
	if end == nil {
		return ctx.Err()
	}
	defer end()
	if sp.active() {
		return nil
	}
	if j.move.Busy() || !sp.begin() {
		return errNotNow
	}
	if err := task.Suspend(); err != nil {
		sp.end()
		return err
	}
	j.meta.saveChange()
	return nil
}

// resume undoes suspend, if the job is suspended.
func (sp *suspension) resume() error {
	j := sp.j
	if !sp.active() {
		return nil
	}
	if j.lease.required() && j.lease.until() < clock.Now().Add(thawMargin) { // its next incarnation may be running elsewhere
		return errNotNow
	}
	if err := j.task.(driver.Suspendable).Continue(); err != nil {
		return err
	}
	sp.end()
	j.meta.saveChange()
	return nil
}

// begin marks the job as suspended and stops its clock, unless it is being ended.
func (sp *suspension) begin() bool {
	j := sp.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why != nil {
		return false
	}
	sp.frozen = new(heldSignals)
	j.limit.stopClock(j.lease.ranUntil())
	return true
}

// end undoes begin, and delivers the signals that have waited.
func (sp *suspension) end() {
	j := sp.j
	j.mu.Lock()
	s := sp.frozen
	sp.frozen = nil
	j.limit.startClock()
	j.mu.Unlock()
	for _, sig := range s.held {
		j.task.Signal(jobapi.Tell{Signal: sig}) // it fails only if the job has ended
	}
}

// recover restores what an earlier daemon knew of a suspension. That daemon may have died between
// freezing or thawing the job and storing the fact, so the task has the last word.
func (sp *suspension) recover(mt *jobdir.Meta, alive bool) {
	j := sp.j
	if mt.Left != 0 {
		j.limit.expireIn(time.Duration(mt.Left))
	}
	if task, ok := j.task.(driver.Suspendable); ok && alive && j.borrowing.applies() && task.Suspended() && sp.begin() {
		sp.frozen.held = mt.Held
		j.limit.restoreLeft(time.Duration(mt.Left))
		j.orders.recoverSuspended()
	}
}

// deliver signals the job's task, or keeps the signal until a queued job resumes. Other jobs have no order Stop,
// so the kernel keeps their signals, and YieldToOwner thaws them for a lethal one.
func (sp *suspension) deliver(t jobapi.Tell) error {
	j := sp.j
	j.mu.Lock()
	s := sp.frozen
	if s != nil && !j.queued {
		s.lethal = s.lethal || proto.IsLethal(t.Signal)
		s = nil
	}
	if s != nil && !slices.Contains(s.held, t.Signal) {
		s.held = append(s.held, t.Signal)
	}
	j.mu.Unlock()
	if s == nil {
		return j.task.Signal(t)
	}
	j.meta.saveChange()
	return nil
}

// frozenWhy says why the job is suspended or has no lease, or returns "".
func (sp *suspension) frozenWhy() string {
	j := sp.j
	switch {
	case !sp.active() && j.lease.lapsed():
		return j.lease.lapseWhy()
	case !sp.active():
		return ""
	case j.queued && !j.borrowing.mustYield():
		return "the queue has suspended it"
	}
	return fmt.Sprintf("node %v is reserved for its owner", j.m.cfg.Self)
}
