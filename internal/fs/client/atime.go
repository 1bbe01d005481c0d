package client

import (
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	atimeAge  = 24 * time.Hour // an access time that is older moves with the next access, as on local disks
	atimeWait = time.Minute    // how long access times wait for something else to travel with
	maxAtimes = 4096           // access times that wait; more are not told
)

// atimes are the access times that the leader has not been told.
//
// Access times move as they do on local disks by default (relatime): when they are
// older than the last change, or than a day. Then they move here at once and are a
// hint to the others, which travels with what is shipped next, or alone when it has
// waited for a while. No lease is needed for it and none is recalled.
type atimes struct {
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

// accessed notes that a program reads the inode through a handle with these flags, and reports
// whether the access time has moved.
func (c *Client) accessed(in *inode, flags uint32) bool {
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
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.atimes.times) == 0 {
		c.atimes = atimes{times: map[ids.Inode]int64{}, since: clock.Now()}
	}
	if len(c.atimes.times) < maxAtimes {
		c.atimes.times[in.ino] = t
	}
	return true
}

// update takes attributes from the leader, and keeps an access time that it has not
// heard of yet. The caller holds in.mu.
func (in *inode) update(a *meta.Attr) {
	t := in.attr.Atime
	in.attr = *a
	if t > max(a.Atime, a.Ctime) {
		in.attr.Atime = t
	}
}

// takeAtimes returns the access times that travel now: with something else, or
// because they have waited long enough.
func (c *Client) takeAtimes(with bool) []meta.Op {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.atimes.times) == 0 || !with && clock.Now().Sub(c.atimes.since) < atimeWait {
		return nil
	}
	ops := make([]meta.Op, 0, len(c.atimes.times))
	for ino, t := range c.atimes.times {
		ops = append(ops, meta.Op{Kind: meta.OpAccess, Ino: ino, Atime: t})
	}
	c.atimes = atimes{}
	return ops
}
