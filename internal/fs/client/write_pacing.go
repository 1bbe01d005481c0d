package client

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/journal"
)

const (
	// syncedBatch bounds the bytes that large writers add to a batch while other programs sync. An fsync waits for two
	// batches: the one in flight and its own.
	syncedBatch = 2 << 20
	// syncedFor is how long that limit lasts after an fsync.
	syncedFor = 5 * time.Second
	// holdBackRecheck is how often a writer that is held back looks at the session and the clock.
	holdBackRecheck = 100 * time.Millisecond
)

// errBatchFull says that a write must wait for the next cut.
var errBatchFull = errs.E(errs.Busy, "write", "", "the batch is full while other programs sync")

// recentSyncs remembers the node's last two different files that were synced, which tells any file whether another was.
type recentSyncs struct {
	mu   sync.Mutex // a leaf
	last [2]struct {
		ino ids.Inode
		at  clock.Instant
	}
}

func (r *recentSyncs) note(ino ids.Inode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last[0].ino != ino {
		r.last[1] = r.last[0]
	}
	r.last[0].ino, r.last[0].at = ino, clock.Now()
}

// besides reports whether a file other than ino was synced within syncedFor.
func (r *recentSyncs) besides(ino ids.Inode) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	other := r.last[0]
	if other.ino == ino {
		other = r.last[1]
	}
	return other.ino != 0 && clock.Now().Sub(other.at) < syncedFor
}

// overfills reports whether more bytes of a file would make the next batch too large for the programs that sync.
// An empty batch takes any write.
func (fw *fileWriter) overfills(ino ids.Inode, others, more int64) bool {
	used := fw.backlog.uncut.Load() + others
	most := min(syncedBatch, fw.flusher.slots.window.size()*ids.MaxBlock) // less on a slow link
	return used > 0 && used+more > most && !fw.flusher.manual.Load() && fw.cfg.totals.syncers.besides(ino)
}

// paced attempts a write of n bytes until the batch has room for it. attempt calls admit under in.mu, before it changes
// anything, and returns its error.
func (fw *fileWriter) paced(ctx context.Context, in *inode, n int, attempt func(admit func() error) error) error {
	for {
		var reserved int64 // keeps concurrent writers from all taking the same room
		news := fw.backlog.room.Wait()
		err := attempt(func() error {
			reserved = int64(n)
			others := fw.backlog.reserved.Add(reserved) - reserved
			if !in.changes.SyncsWithin(journal.MaxSynced, n) && fw.overfills(in.ino, others, reserved) {
				return errBatchFull
			}
			return nil
		})
		fw.backlog.reserved.Add(-reserved)
		if err != errBatchFull {
			return err
		}
		fw.backlog.hurry()
		if err := holdBack(ctx, news); err != nil {
			return err
		}
	}
}

// awaitStoring holds back a write that may complete a block while earlier ones still wait to be stored. A large writer
// thus goes at the speed of the store, and leaves little for an fsync to wait for.
func (fw *fileWriter) awaitStoring(ctx context.Context, off uint64, n int) error {
	if (off+uint64(n))/ids.MaxBlock == off/ids.MaxBlock {
		return nil
	}
	defer fw.flusher.progress.Extend(ctx)()
	for {
		news := fw.backlog.room.Wait()
		if fw.flusher.queuedAhead.Load() == 0 || !fw.sess.Alive() { // a recovery may be waiting for the write's pages
			return nil
		}
		if err := holdBack(ctx, news); err != nil {
			return err
		}
	}
}

// holdBack is one round of waiting for room.
func holdBack(ctx context.Context, news <-chan struct{}) error {
	t := time.NewTimer(holdBackRecheck)
	defer t.Stop()
	select {
	case <-news:
	case <-t.C:
	case <-ctx.Done():
		return opctx.Err(ctx, stillFlushing)
	}
	return nil
}
