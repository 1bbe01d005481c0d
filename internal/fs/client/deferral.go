package client

import (
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// A recall that stays unanswered costs the session, and with it all unflushed changes. A node that is alive and must keep
// a lease therefore says so. The leader then asks again, and makes the other nodes wait.

// errDeferred is that answer.
var errDeferred = errs.E(errs.Reserved, "recall", "", "the lease cannot be released yet")

// deferrals knows why recalls must wait.
type deferrals struct {
	full atomic.Bool // the latest flush has found no space

	mu       sync.Mutex // a leaf
	withheld map[ids.Inode]int
}

// defers reports whether the inode's lease must be kept. The caller holds in.mu.
func (d *deferrals) defers(in *inode) bool {
	if in.hold.Mode() == server.None { // only the answer was lost, and a request may be waiting for the next lease
		return false
	}
	if d.full.Load() && in.changes.Uncommitted() {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.withheld[in.ino] > 0
}

func (d *deferrals) withhold(ino ids.Inode, by int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.withheld == nil {
		d.withheld = map[ids.Inode]int{}
	}
	if d.withheld[ino] += by; d.withheld[ino] == 0 {
		delete(d.withheld, ino)
	}
}

// Withhold defers further recalls of an inode's lease until end is called. It is for a request that keeps the inode's pages
// locked during a long wait.
func (t *Tree) Withhold(ino ids.Inode) (end func()) {
	c := t.at(ino)
	if c == nil {
		return func() {}
	}
	c.flusher.deferrals.withhold(ino, 1)
	return func() { c.flusher.deferrals.withhold(ino, -1) }
}
