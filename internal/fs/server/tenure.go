package server

import (
	"context"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// tenure is what all parts of one leadership share: its term, its lifetime, its goroutines and the mutex that makes a
// step across several parts atomic. It refers to no part.
type tenure struct {
	cfg   *Config
	count *counts
	term  uint64

	ctx   context.Context // ends with the tenure
	end   context.CancelCauseFunc
	ready chan struct{} // closed when the takeover is complete
	wg    sync.WaitGroup

	mu   sync.Mutex // see the lock order in the package comment
	over bool       // spawn starts nothing more
}

func newTenure(cfg *Config, count *counts, term uint64) *tenure {
	t := &tenure{cfg: cfg, count: count, term: term, ready: make(chan struct{})}
	t.ctx, t.end = context.WithCancelCause(context.Background()) // the Server ends it, and says why
	return t
}

// isReady reports whether the takeover is complete.
func (t *tenure) isReady() bool {
	select {
	case <-t.ready:
		return true
	default:
		return false
	}
}

// callerFor returns the header of a call from this leader to a session's client.
func (t *tenure) callerFor(id ids.Session) Caller {
	return Caller{Group: t.cfg.Group, Session: id, Term: t.term}
}

// drain waits for the tenure's goroutines. Requests that have entered may go on for a while, but start no more of them.
func (t *tenure) drain() {
	t.mu.Lock()
	t.over = true
	t.mu.Unlock()
	t.wg.Wait()
}

// spawn runs f, which must return when ctx ends, in a goroutine. Once the tenure is over, spawn does nothing. The
// caller holds mu.
func (t *tenure) spawn(f func()) {
	if !t.over {
		t.wg.Go(f)
	}
}

// confirm returns nil if no other node led in a later term at the time of the call: a majority has answered this leader
// since. It also waits until all committed entries are applied on this node.
func (t *tenure) confirm(ctx context.Context) error {
	if _, err := t.cfg.Replica.ReadIndex(ctx); err != nil {
		return err
	}
	return t.checkTerm()
}

// confirmLeader is confirm for requests that do not depend on the state, such as a renewal. It does not wait for the
// committed entries to be applied, for which this node's disk may be too slow.
func (t *tenure) confirmLeader(ctx context.Context) error {
	if err := t.cfg.Replica.Confirm(ctx); err != nil {
		return err
	}
	return t.checkTerm()
}

// checkTerm returns nil if this node still leads in the tenure's term.
func (t *tenure) checkTerm() error {
	// Another leader may have confirmed it.
	if leader, term := t.cfg.Replica.Leader(); leader != t.cfg.Self || term != t.term || t.ctx.Err() != nil {
		return errs.E(errs.NotLeader, "serve", "", "group %d is led by %v", t.cfg.Group, leader)
	}
	return nil
}

// awaitAll waits until the other operations on the same inodes have closed their channels. op names the waiting
// operation in the error.
func (t *tenure) awaitAll(ctx context.Context, done []chan struct{}, op string) error {
	for _, d := range done {
		select {
		case <-d:
		case <-ctx.Done():
			return errs.E(errs.Timeout, op, "", "another operation on the inode is still in progress")
		case <-t.ctx.Done():
			return context.Cause(t.ctx)
		}
	}
	return nil
}

// inodeWaiters lets requests wait for an event on an inode. tenure.mu guards it.
type inodeWaiters map[ids.Inode]chan struct{}

// waitOn returns the channel that the next wake of ino closes.
func (w inodeWaiters) waitOn(ino ids.Inode) <-chan struct{} {
	if w[ino] == nil {
		w[ino] = make(chan struct{})
	}
	return w[ino]
}

func (w inodeWaiters) wake(ino ids.Inode) {
	if ch := w[ino]; ch != nil {
		close(ch)
		delete(w, ino)
	}
}

func (w inodeWaiters) wakeAll() {
	for ino := range w {
		w.wake(ino)
	}
}
