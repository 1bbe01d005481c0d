package client

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// gatherFrom is how many programs must have synced concurrently before a flush waits for them. Fewer would lose
	// more by a vain wait than they can gain.
	gatherFrom = 4
	// gatherLimit bounds that wait, which is otherwise twice the duration of the last commit.
	gatherLimit = 10 * time.Millisecond
)

// syncGroup is the syncs that arrived between two cuts. The second cut has all their changes, so they share its flush.
type syncGroup struct {
	size     int           // guarded by syncQueue.mu
	gathered chan struct{} // closed when the expected syncs have arrived
	done     chan struct{} // closed when the flush has ended and the following fields are set

	committed bool   // otherwise the changes are pending again, or lost
	refusal   error  // of an operation in the committed batch
	flushed   uint64 // flusher.flushed at the end
}

// syncQueue forms a volume's sync groups.
type syncQueue struct {
	mu       sync.Mutex // a leaf
	next     *syncGroup // nil if no sync has arrived since the last cut
	expected int        // how many syncs are worth waiting for
	patience time.Duration
}

// join adds a sync to the group that the next cut serves.
func (q *syncQueue) join() *syncGroup {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next == nil {
		q.next = &syncGroup{done: make(chan struct{})}
	}
	g := q.next
	if g.size++; g.gathered != nil && g.size == q.expected {
		close(g.gathered)
	}
	return g
}

// gather gives the programs that the last commit has released a moment to join g, the next group. Otherwise the first
// of them would get a commit of its own. The caller holds backlog.turn.
func (q *syncQueue) gather(ctx context.Context, g *syncGroup) {
	q.mu.Lock()
	if g.size >= q.expected || g.gathered != nil {
		q.mu.Unlock()
		return
	}
	g.gathered = make(chan struct{})
	t := time.NewTimer(q.patience)
	defer t.Stop()
	q.mu.Unlock()
	select {
	case <-g.gathered:
	case <-t.C:
	case <-ctx.Done():
	}
}

// take precedes a cut, and returns the group that it serves, or nil. The caller holds backlog.turn until it has called finish.
func (q *syncQueue) take() (g *syncGroup) {
	q.mu.Lock()
	defer q.mu.Unlock()
	g, q.next = q.next, nil
	return g
}

// finish releases a group whose flush has ended.
func (q *syncQueue) finish(g *syncGroup, took time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	active := g.size
	if q.next != nil {
		active += q.next.size
	}
	if q.expected = 0; active >= gatherFrom {
		q.expected, q.patience = active-active/8, min(2*took, gatherLimit) // a few stragglers must not delay all
	}
	close(g.done)
}

// sync is flushIn for a program that waits: it returns as soon as a batch that was cut after the call has committed,
// whoever has flushed it. If that flush fails, the caller tries itself, and so gets its own error. sync also returns
// how many bytes it has waited for.
func (fl *flusher) sync(ctx context.Context, req vfs.Request, first session.State) (waited uint64, err error) {
	defer fl.progress.Extend(ctx)()
	before := fl.flushed.Load()
	for {
		g := fl.syncs.join()
		acquired, err := fl.sess.AcquireUnless(ctx, fl.backlog.turn, g.done, stillFlushing)
		if err != nil {
			return 0, err
		}
		if acquired {
			select {
			case <-g.done:
				<-fl.backlog.turn
			default:
				fl.syncs.gather(ctx, g)
				_, err := fl.flushTurn(ctx, req, first, nil, nil)
				return g.waited(before), err
			}
		}
		if g.committed {
			_, err := fl.sess.AwaitSame(ctx, first) // otherwise the caller's changes were lost before the cut
			return g.waited(before), cmp.Or(err, g.refusal, fl.cfg.authors.Of(req.Pid).Check())
		}
	}
}

// waited returns by how much flusher.flushed has grown until the end of g's flush, or 0 if that has not ended.
func (g *syncGroup) waited(before uint64) uint64 {
	select {
	case <-g.done:
		return g.flushed - before
	default:
		return 0
	}
}
