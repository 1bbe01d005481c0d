package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// A program can create files much faster than periodic sweeps evict them, and rarely returns to the early ones. New
// files and directories therefore leave the cache in order of creation, unless they have been used again.

const (
	// keepNew is how many of the newest files are never evicted early.
	keepNew = 24 * releasesAtOnce
	// maxNew bounds their queue. Files that do not fit are left to the periodic sweeps.
	maxNew = 8 * keepNew
	// keepLarge is the size in bytes above which a file is not evicted early, because its pages would go with it.
	keepLarge = 1 << 20
)

// newFiles lists the locally created files, oldest first.
type newFiles struct {
	due chan struct{} // signals that take has a batch

	mu    sync.Mutex
	keep  int // keepNew; tests lower it
	queue []newFile
}

type newFile struct {
	ino     ids.Inode
	created clock.Instant
}

// idleFor returns how long the file must have been unused to be evicted early: for half its life.
func (f newFile) idleFor(now clock.Instant) time.Duration { return now.Sub(f.created) / 2 }

func (q *newFiles) add(f newFile) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queue) < maxNew {
		q.queue = append(q.queue, f)
	}
	q.signal()
}

// signal reports whether a batch is due, and if so wakes the sweeper. The caller holds q.mu.
func (q *newFiles) signal() bool {
	if len(q.queue) < q.keep+min(q.keep, releasesAtOnce) {
		return false
	}
	select {
	case q.due <- struct{}{}:
	default:
	}
	return true
}

// take removes the oldest batch if one is due. It returns the batch only if so many cached inodes are too many.
func (q *newFiles) take(cached int) []newFile {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.signal() {
		return nil
	}
	batch := slices.Clone(q.queue[:min(q.keep, releasesAtOnce)])
	if q.queue = q.queue[len(batch):]; cached <= q.keep {
		return nil
	}
	return batch
}

// evictNew asks the kernel to forget one batch of new files, and evicts the previous batch. The kernel has usually
// forgotten that one by now, which saves an invalidation for each file.
func (sw *sweeper) evictNew(ctx context.Context) {
	batch := sw.inodes.created.take(sw.inodes.size())
	if batch == nil {
		return
	}
	out, now := evictions{sweeper: sw, early: true}, clock.Now()
	for _, f := range sw.pruned {
		if in := sw.inodes.awake(f.ino); in != nil && ctx.Err() == nil {
			out.try(ctx, in, f.idleFor(now))
		}
	}
	out.finish()
	sw.pruned = sw.pruned[:0]
	var inos []ids.Inode
	for _, f := range batch {
		in := sw.inodes.awake(f.ino)
		if in == nil {
			continue
		}
		in.mu.Lock()
		cold := !in.names.promised.hold() && in.attr.Size <= keepLarge && now.Sub(in.used) >= f.idleFor(now)
		if (cold || in.dead) && !in.damaged { // the slot, which a forgotten inode loses, carries damage across a restart
			sw.pruned, inos = append(sw.pruned, f), append(inos, f.ino)
		}
		in.mu.Unlock()
	}
	sw.kernel.prune(inos)
}

// prune asks the kernel to forget inodes. Those that it keeps stay in the table, asleep.
func (kc *kernelCache) prune(inos []ids.Inode) {
	if k := kc.mount.Load(); k != nil && len(inos) > 0 {
		if err := (*k).Prune(inos); err != nil && !errs.Has(err, errs.NotSupported) {
			kc.cfg.Log.Debug("the kernel keeps unused inodes", "err", err)
		}
	}
}
