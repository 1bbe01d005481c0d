package server

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

var (
	errCommitting error = errs.E(errs.Busy, "", "", "a transaction is being committed")
	errStalled    error = errs.E(errs.Timeout, "", "", "the commit of a transaction is making no progress").WithRemedy("unum status")
)

// holdQueue orders the volume's prepared transactions, and makes requests wait for those that hold their inodes.
type holdQueue struct {
	ctx context.Context // the tenure's

	mu       sync.Mutex               // a leaf
	queue    []*hold                  // the holds, and those that wait to become one, in order of arrival
	inForce  atomic.Pointer[holdList] // replaced under mu
	stepwise atomic.Uint64            // counts the transactions that are applied in several entries
}

// current returns the holds in force.
func (x *holdQueue) current() *holdList { return x.inForce.Load() }

// beginStepwise counts a transaction that is about to be applied in several entries.
func (x *holdQueue) beginStepwise() { x.stepwise.Add(1) }

// stepwiseCommits returns how often beginStepwise was called.
func (x *holdQueue) stepwiseCommits() uint64 { return x.stepwise.Load() }

// hold keeps all sessions from the inodes of a prepared transaction. One without an ID is a snapshot's place in the queue.
type hold struct {
	id        meta.TxID
	record    meta.TxRecord
	inos      []ids.Inode   // sorted; without those that it creates
	claim     uint64        // 0 if an earlier leader prepared it
	steps     atomic.Uint64 // applied chunks, and reports that the coordinator has advanced
	preparing sync.Mutex    // held while the hold is ahead of the log; taken before tenure.mu
	applying  atomic.Bool
	done      chan struct{} // closed when it leaves the queue
}

// hold returns the hold for a transaction's staged operations and further ones.
func (s State) hold(id meta.TxID, more []meta.Op) (*hold, error) {
	return read(s, func(v meta.View) (*hold, error) {
		rec, inos, err := v.TxHolds(id)
		inos = append(inos, rec.Existing(more)...)
		slices.Sort(inos)
		return &hold{id: id, record: rec, inos: slices.Compact(inos), done: make(chan struct{})}, err
	})
}

// covers reports whether h holds any of the inodes.
func (h *hold) covers(inos ...ids.Inode) bool {
	return slices.ContainsFunc(inos, func(ino ids.Inode) bool {
		_, found := slices.BinarySearch(h.inos, ino)
		return found || h.record.Reserved(ino)
	})
}

// conflicts reports whether two holds cannot be in force together.
func (h *hold) conflicts(other *hold) bool {
	if len(h.inos) < len(other.inos) {
		h, other = other, h
	}
	return h.record.Excludes.Conflicts(other.record.Excludes) || h.covers(other.inos...)
}

// outranks reports whether a transaction that holds inodes must release them instead of waiting for h. Only the older
// of two waits, so no cycle forms. A hold that is being applied waits for nobody.
func (h *hold) outranks(waiter meta.TxID) bool { return h.id.Older(waiter) && !h.applying.Load() }

// holdList is an immutable list. Its methods accept nil.
type holdList []*hold

func (hs *holdList) all() []*hold {
	if hs == nil {
		return nil
	}
	return *hs
}

// of returns a transaction's hold, or nil.
func (hs *holdList) of(id meta.TxID) *hold {
	for _, h := range hs.all() {
		if h.id == id {
			return h
		}
	}
	return nil
}

// progress returns a number that changes while commits advance.
func (hs *holdList) progress() (steps uint64) {
	for _, h := range hs.all() {
		steps += h.steps.Load()
	}
	return steps
}

// enqueue appends a hold, and returns those before it. It refuses a second one for a transaction.
func (x *holdQueue) enqueue(h *hold) (earlier []*hold, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if h.id.Node != 0 && (*holdList)(&x.queue).of(h.id) != nil {
		return nil, false
	}
	earlier, x.queue = slices.Clone(x.queue), append(x.queue, h)
	return earlier, true
}

// enforce puts a queued hold into force.
func (x *holdQueue) enforce(h *hold) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.inForce.Store(new(holdList(append(slices.Clone(x.inForce.Load().all()), h))))
}

// remove takes a hold out of force and out of the queue.
func (x *holdQueue) remove(h *hold) {
	x.mu.Lock()
	defer x.mu.Unlock()
	is := func(other *hold) bool { return other == h }
	x.queue = slices.DeleteFunc(x.queue, is)
	x.inForce.Store(new(holdList(slices.DeleteFunc(slices.Clone(x.inForce.Load().all()), is))))
	close(h.done)
}

// covers reports whether a prepared transaction holds any of the inodes.
func (x *holdQueue) covers(inos ...ids.Inode) bool {
	return slices.ContainsFunc(x.current().all(), func(h *hold) bool { return h.covers(inos...) })
}

// admit queues a hold, and waits for the earlier ones that conflict with it. The caller removes it later, unless
// admit fails or yields. holding says that its transaction holds inodes elsewhere.
func (x *holdQueue) admit(ctx context.Context, h *hold, holding bool) (yield bool, err error) {
	if h.record.Excludes == meta.TxExcludesAll { // outside the queue, so that others need not wait behind a long commit too
		if _, err := x.awaitHolds(ctx, x.current().all(), h.id, false); err != nil {
			return false, err
		}
	}
	earlier, ok := x.enqueue(h)
	if !ok {
		return false, errCommitting
	}
	yield, err = x.awaitHolds(ctx, slices.DeleteFunc(earlier, func(e *hold) bool { return !e.conflicts(h) }), h.id, holding)
	if yield || err != nil {
		x.remove(h)
	}
	return yield, err
}

// awaitHolds waits for the end of holds, unless the waiter holds inodes and must yield to one of them.
func (x *holdQueue) awaitHolds(ctx context.Context, hs []*hold, waiter meta.TxID, holding bool) (yield bool, _ error) {
	if holding && slices.ContainsFunc(hs, func(h *hold) bool { return h.outranks(waiter) }) {
		return true, nil
	}
	for _, h := range hs {
		if err := x.awaitEnd(ctx, h); err != nil {
			return false, err
		}
	}
	return false, nil
}

// awaitInodes waits for the transactions that now hold any of the inodes. It ignores later ones, which could starve it.
func (x *holdQueue) awaitInodes(ctx context.Context, inos ...ids.Inode) error {
	for _, h := range x.current().all() {
		if !h.covers(inos...) {
			continue
		}
		if err := x.awaitEnd(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// awaitEnd waits for at most maxWait. Class Busy then says that commits have advanced, so that waiting again makes sense.
func (x *holdQueue) awaitEnd(ctx context.Context, h *hold) error {
	inForce, before := x.current().of(h.id) == h, h.steps.Load()
	select {
	case <-h.done:
		return nil
	case <-x.ctx.Done():
		return context.Cause(x.ctx)
	case <-ctx.Done():
	case <-time.After(maxWait):
		if inForce && h.steps.Load() == before {
			return errStalled
		}
	}
	return errCommitting
}

// subjectOf returns the inode that a request may read without a lease, or 0.
func subjectOf(q any) ids.Inode {
	switch q := q.(type) {
	case *AcquireRequest:
		return q.Ino
	case *LookupRequest:
		return q.Parent
	case *ReadDirRequest:
		return q.Dir
	case *SinceRequest:
		return q.Dir
	case *ExtentsRequest:
		return q.Ino
	case *XattrsRequest:
		return q.Ino
	}
	return 0
}

// isolated serves a request so that it reads no part of a transaction. A read that a stepwise commit has overtaken is
// refused, and the client repeats it as if the reply were lost.
func isolated[R any](ctx context.Context, s *Server, q any, serve func() (R, error)) (none R, _ error) {
	ino := subjectOf(q)
	if ino == 0 {
		return serve()
	}
	l, err := s.serving(ctx)
	if err != nil {
		return none, err
	}
	before := l.holds.stepwiseCommits()
	if err := l.holds.awaitInodes(ctx, ino); err != nil {
		return none, err
	}
	r, err := serve()
	if l.holds.stepwiseCommits() != before || l.ctx.Err() != nil {
		return none, cmp.Or(context.Cause(l.ctx), errCommitting)
	}
	return r, err
}
