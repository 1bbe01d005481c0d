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

// txState is what a leader knows of the volume's prepared transaction.
type txState struct {
	turn      chan struct{}        // has a token unless a transaction or a snapshot has taken it
	preparing sync.Mutex           // held while hold is ahead of the log; taken before leadership.mu
	hold      atomic.Pointer[hold] // nil if no transaction is prepared
	stepwise  atomic.Uint64        // counts the transactions that are applied in several entries
}

// hold keeps all sessions from the inodes of a prepared transaction.
type hold struct {
	id       meta.TxID
	record   meta.TxRecord
	inos     []ids.Inode   // sorted; without those that it creates
	claim    uint64        // 0 if an earlier leader prepared it
	steps    atomic.Uint64 // applied chunks, and reports that the coordinator has advanced
	applying sync.Once
	done     chan struct{}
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

// covers reports whether h, which may be nil, holds any of the inodes.
func (h *hold) covers(inos ...ids.Inode) bool {
	return h != nil && slices.ContainsFunc(inos, func(ino ids.Inode) bool {
		_, found := slices.BinarySearch(h.inos, ino)
		return found || h.record.Reserved(ino)
	})
}

// progress returns the steps of h, which may be nil.
func (h *hold) progress() uint64 {
	if h == nil {
		return 0
	}
	return h.steps.Load()
}

func (l *leadership) held(inos ...ids.Inode) bool { return l.tx.hold.Load().covers(inos...) }

// restoreHold takes over an earlier leader's hold.
func (l *leadership) restoreHold() error {
	l.tx.turn = make(chan struct{}, 1)
	c, err := read(l.s.cfg.State, meta.View.TxCounts)
	if c.Prepared == nil {
		l.endTurn()
		return err
	}
	h, err := l.s.cfg.State.hold(*c.Prepared, nil)
	l.tx.hold.Store(h)
	return err
}

// dropHold ends a transaction's hold, unless the log has it prepared.
func (l *leadership) dropHold(id meta.TxID) {
	h := l.tx.hold.Load()
	if h == nil || h.id != id {
		return
	}
	l.tx.preparing.Lock()
	defer l.tx.preparing.Unlock()
	c, err := read(l.s.cfg.State, meta.View.TxCounts)
	if err != nil {
		l.end(err)
	}
	if l.ctx.Err() == nil && c.Prepared == nil && l.tx.hold.CompareAndSwap(h, nil) {
		l.unclaim(h.claim)
		close(h.done)
		l.endTurn()
	}
}

// takeTurn waits, in order of arrival, until no transaction is prepared. None is prepared before endTurn.
func (l *leadership) takeTurn(ctx context.Context) error { return l.awaitTx(ctx, l.tx.turn) }

func (l *leadership) endTurn() { l.tx.turn <- struct{}{} }

// awaitHold waits for the transaction that now holds any of the inodes. It ignores later ones, which could starve it.
func (l *leadership) awaitHold(ctx context.Context, inos ...ids.Inode) error {
	if h := l.tx.hold.Load(); h.covers(inos...) {
		return l.awaitTx(ctx, h.done)
	}
	return nil
}

// awaitTx waits for at most maxWait. Class Busy then says that commits have advanced, so that waiting again makes sense.
func (l *leadership) awaitTx(ctx context.Context, event <-chan struct{}) error {
	h := l.tx.hold.Load()
	before := h.progress()
	select {
	case <-event:
		return nil
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	case <-ctx.Done():
	case <-time.After(maxWait):
		if h != nil && l.tx.hold.Load() == h && h.progress() == before {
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
	before := l.tx.stepwise.Load()
	if err := l.awaitHold(ctx, ino); err != nil {
		return none, err
	}
	r, err := serve()
	if l.tx.stepwise.Load() != before || l.ctx.Err() != nil {
		return none, cmp.Or(context.Cause(l.ctx), errCommitting)
	}
	return r, err
}
