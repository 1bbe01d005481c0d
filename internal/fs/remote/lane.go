package remote

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// minPiece is the size of the first piece, and of the first after a failure, in bytes.
	minPiece = server.MinPiece
	// pieceTime is how long a piece should take. It leaves a renewal behind it enough of its time limit.
	pieceTime = 600 * time.Millisecond
	// maxTransfers bounds the blocks in transit in each direction.
	maxTransfers = 8
	// maxYield bounds how long each piece of an upload waits for downloads, so that a recall is still answered.
	maxYield = 3 * time.Second
)

// lane schedules the transfers of one direction.
type lane struct {
	steps atomic.Uint64 // pieces transferred

	mu      sync.Mutex
	size    int           // of a piece; below minPiece at first
	active  int           // transfers
	large   int           // those that need several pieces
	changed chan struct{} // closed when a piece or a transfer ends
}

func (l *lane) piece() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.size, minPiece)
}

// await calls ready under l.mu until it returns true. The lane's progress restarts the operation's time limit.
func (l *lane) await(ctx context.Context, ready func() bool) error {
	for {
		steps := l.steps.Load()
		l.mu.Lock()
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		ok, changed := ready(), l.changed
		l.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return opctx.Err(ctx, "the link to the server nodes is busy or down")
		}
		if l.steps.Load() != steps {
			opctx.Restart(ctx)
		}
	}
}

// update calls f under l.mu, and wakes all waiters.
func (l *lane) update(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f(); l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// enter begins a transfer of n bytes. Those that need several pieces take turns, because sharing a slow link
// would only delay them all. Small ones pass them.
func (l *lane) enter(ctx context.Context, n int) (leave func(), err error) {
	large := 0
	err = l.await(ctx, func() bool {
		if large = 0; n > max(l.size, minPiece) {
			large = 1
		}
		if l.active >= maxTransfers || l.large+large > 1 {
			return false
		}
		l.active, l.large = l.active+1, l.large+large
		return true
	})
	return func() { l.update(func() { l.active, l.large = l.active-1, l.large-large }) }, err
}

// moved records that a piece of n bytes took d, and adapts the size of the next.
func (l *lane) moved(ctx context.Context, n int, d time.Duration) {
	l.steps.Add(1)
	opctx.Restart(ctx)
	l.update(func() {
		fits := int(min(int64(n)*int64(pieceTime)/int64(max(d, 1)), 2*int64(n), ids.MaxBlock))
		if d > pieceTime || fits > l.size { // a short piece that was on time says nothing against the size
			l.size = fits
		}
	})
}

// failed reacts to an error that may mean that the link has become slower.
func (l *lane) failed(err error) {
	if errs.Unanswered(err) {
		l.update(func() { l.size = 0 })
	}
}

// yield waits, for a limited time, until the lane is idle or fast.
func (l *lane) yield(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxYield)
	defer cancel()
	_ = l.await(ctx, func() bool { return l.active == 0 || l.size == ids.MaxBlock }) // the caller proceeds either way
}
