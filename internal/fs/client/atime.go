package client

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	atimeAge   = 24 * time.Hour // an older access time is updated by the next access, as on local disks
	atimeWait  = time.Minute    // how long access times wait for a flush to carry them
	atimeBatch = 4096           // access times in one log entry
	manyAtimes = 1 << 16        // pending access times that wait no longer
	maxAtimes  = 1 << 18        // pending access times, which only an outage reaches; further ones are dropped
)

// atimes holds the access times that have not been sent to the leader.
//
// Access times follow the relatime rule: they are updated if they are older than the last change, or than a day.
// The update is immediate on this node and only a hint for the others. It is sent with the next flush, or alone
// after atimeWait. It needs no lease and recalls none.
type atimes struct {
	mu    sync.Mutex
	times map[ids.Inode]int64
	since clock.Instant // when the first of them came
}

// stale reports whether an access at t would move the access time. Mtime is not asked:
// every change moves ctime, and one that was set into the future would have every
// open drop the kernel's pages. The caller holds in.mu.
func (in *inode) stale(t int64) bool {
	a := &in.attr
	return t > a.Ctime && (a.Atime <= a.Ctime || t-a.Atime >= int64(atimeAge))
}

// touch notes that a program reads the inode through a handle with these flags, and reports
// whether the access time has moved.
func (a *atimes) touch(in *inode, flags uint32) bool {
	if flags&syscall.O_NOATIME != 0 {
		return false
	}
	t := now()
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.stale(t) {
		return false
	}
	in.attr.Atime = t
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.times) == 0 {
		a.times, a.since = map[ids.Inode]int64{}, clock.Now()
	}
	if len(a.times) < maxAtimes {
		a.times[in.ino] = t
	}
	return true
}

// update adopts attributes from the leader, but keeps a newer local access time. The caller holds in.mu.
func (in *inode) update(a *meta.Attr) {
	t := in.attr.Atime
	in.attr = *a
	if t > max(a.Atime, a.Ctime) {
		in.attr.Atime = t
	}
}

// due reports whether access times should be sent without waiting for other changes.
func (a *atimes) due() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.times) >= manyAtimes || len(a.times) > 0 && clock.Now().Sub(a.since) >= atimeWait
}

// take removes a batch of access times, and returns them as operations.
func (a *atimes) take() []meta.Op {
	a.mu.Lock()
	defer a.mu.Unlock()
	ops := make([]meta.Op, 0, min(len(a.times), atimeBatch))
	for ino, t := range a.times {
		if len(ops) == atimeBatch {
			return ops
		}
		ops = append(ops, meta.Op{Kind: meta.OpAccess, Ino: ino, Atime: t})
		delete(a.times, ino)
	}
	a.times = nil
	return ops
}

// flushAtimes sends the access times that are due. Flushes with names never carry them, and administrators remove
// the files that seem unused.
func (fl *flusher) flushAtimes(ctx context.Context) error {
	for fl.atimes.due() {
		if err := fl.sess.Acquire(ctx, fl.backlog.turn, "earlier changes of this node are still being written"); err != nil {
			return err
		}
		s, _ := fl.sess.Current()
		if fl.unanswered != nil || s.ID == 0 { // nothing overtakes the former
			<-fl.backlog.turn
			return nil
		}
		var err error
		if ops := fl.atimes.take(); len(ops) > 0 {
			_, _, _, err = fl.sess.Apply(ctx, vfs.Request{}, s, ops, session.Options{Flush: true})
		}
		if <-fl.backlog.turn; err != nil {
			return err
		}
	}
	return nil
}
