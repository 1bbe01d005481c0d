package offline

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// writerWait is the longest that changes wait for the kept paths to become complete.
	writerWait = 5 * time.Second
	// writerShare is the inverse of the share of time that they spend so in the long run.
	writerShare = 10
	// writerLeast is the least allowance with which a change starts to wait.
	writerLeast = time.Second
	// writerGiveUp is for how long the kept paths can be incomplete before changes stop waiting for them.
	writerGiveUp = 30 * time.Second
	// catchUpWait is the longest that the creation of a lock file waits for its repository.
	catchUpWait = 2 * time.Minute
)

// rollBack returns the kept paths of an unreachable volume to their last complete state.
func (v *volume) rollBack() {
	if v.reachable.current() != nil {
		return
	}
	v.rolling.Lock() // no request may use a withdrawn handle before it is marked
	defer v.rolling.Unlock()
	done := v.local.RollBack()
	if len(done.Names)+len(done.Nodes) == 0 {
		return
	}
	v.log.Info("the latest changes to the kept files were not fetched completely; showing the state before them")
	for _, h := range v.handles.all() {
		if h.writes() && slices.Contains(done.Withdrawn, h.id) {
			h.lost.Store(true)
		}
	}
	if v.t.kernel == nil {
		return
	}
	go func() { // the caller may be a request that has locked a page or a directory
		for _, l := range done.Names {
			_ = v.t.kernel.ExpireName(l.Dir, l.Name) // a kernel that cannot do this caches names only briefly
		}
		for _, id := range done.Nodes {
			v.invalidate(id, true)
		}
	}()
}

// partial reports whether a refresh of the kept paths is needed and possible.
func (v *volume) partial() bool { return v.reachable.current() != nil && v.local.Undo.Partial() }

// awaitComplete precedes a change. The change may build on other nodes' work, which a rollback must then not take away.
func (v *volume) awaitComplete(ctx context.Context) {
	if !v.partial() || v.waits.left(clock.Now()) < writerLeast || clock.Now().Sub(clock.Instant(v.complete.Load())) > writerGiveUp {
		return
	}
	last := v.t.hoards.Load() + 2 // a refresh that is in progress may miss the change
	v.t.hoardDue.Notify()
	for from := clock.Now(); v.partial() && v.t.hoards.Load() < last && v.waits.left(from) > 0 && clock.Sleep(ctx, fetchAgain); from = clock.Now() {
		v.waits.spend(from, clock.Now())
	}
}

// catchUp precedes the creation of a name; see localcopy.CatchUp. It fails if the link does, because the program may have
// read a state that the rollback takes away.
func (v *volume) catchUp(ctx context.Context, req vfs.Request, l localcopy.Link) error {
	period := v.reachable.current()
	if period == nil || v.connected.current() != nil {
		return nil
	}
	c := v.local.Hoard.CatchUpFor(l)
	if c == nil {
		return nil
	}
	req.Waits()
	v.t.demands.Add(1)
	defer v.t.demands.Add(-1)
	fetching, cancel := context.WithTimeout(period, catchUpWait)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	switch incomplete := c.Run(fetching); {
	case ctx.Err() != nil:
		return errs.Interrupted.Err()
	case incomplete && period.Err() != nil:
		return localcopy.MissError{ID: l.Dir}
	}
	return nil
}

// allowance limits the time that changes wait. It regenerates up to writerWait.
type allowance struct {
	mu      sync.Mutex
	full    clock.Instant // when it will have regenerated
	charged clock.Instant // concurrent waits count once
}

func (a *allowance) left(now clock.Instant) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return writerWait - max(a.full.Sub(now), 0)/writerShare
}

func (a *allowance) spend(from, to clock.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if from = max(from, a.charged); to > from {
		a.full, a.charged = max(a.full, from).Add((writerShare+1)*to.Sub(from)), to
	}
}
