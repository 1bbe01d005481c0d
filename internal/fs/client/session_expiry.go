package client

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/server"
)

// A session that could not be renewed in time is in doubt: the machine stood still, was
// very busy, or is cut off. Nothing that was cached under it is used, and programs wait. The
// leader keeps it, but for what others want meanwhile. When it can be reached again it says
// what that was, and all goes on, unless something had been changed here of just that.

// emptiedLimit is how long the leader's word waits for the kernel's pages to be emptied. They
// may wait for a program that has one locked and is waiting for the session itself.
const emptiedLimit = time.Second

// doubt begins it: the kernel's pages are emptied, for those that are mapped are used
// without a question. It returns what is closed when that is over.
func (c *Client) doubt() <-chan struct{} {
	c.mu.Lock()
	if c.doubted != nil {
		defer c.mu.Unlock()
		return c.doubted
	}
	done := make(chan struct{})
	c.doubted = done
	ins := slices.Collect(maps.Values(c.inodes))
	id := c.sess.id
	c.mu.Unlock()
	c.parted.CompareAndSwap(0, int64(clock.Now()))
	c.cfg.Log.Warn("session not renewed in time: programs block until it is renewed", "session", uint64(id))
	go func() {
		defer close(done)
		var wg sync.WaitGroup
		defer wg.Wait()
		sem := make(chan struct{}, purgesAtOnce)
		for _, in := range ins {
			in.mu.Lock()
			waits := in.hold.Revoking() || in.hold.InUse()
			in.mu.Unlock()
			if waits { // perhaps for long: the others do not
				wg.Go(func() { c.emptyPages(in) })
				continue
			}
			sem <- struct{}{}
			wg.Go(func() { defer func() { <-sem }(); c.emptyPages(in) })
		}
	}()
	return done
}

// emptyPages empties the kernel's pages of an inode. Nothing of it is promised to the kernel
// meanwhile, and its lease is not given up.
func (c *Client) emptyPages(in *inode) {
	k := c.kernel.Load()
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.hold.Revoking() { // that may be given up, and leave the pages
		in.wait(context.Background())
	}
	if k == nil || in.lookups == 0 {
		in.hold.SetPaged(false)
	}
	if !in.hold.Paged() {
		return
	}
	in.hold.Flush()
	in.revoked = clock.Now()
	for in.hold.InUse() {
		in.wait(context.Background()) // each ends: those that wait for a leader do so within opLimit
	}
	in.hold.SetPaged(false) // but for what is read from now on
	in.mu.Unlock()
	err := c.empty(in, 0, 0)
	in.mu.Lock()
	if err != nil {
		c.cfg.Log.Error("cannot invalidate kernel caches", "inode", uint64(in.ino), "err", err)
		in.hold.SetPaged(true)
	}
	in.hold.End()
	in.changed()
}

// hear takes the word of a leader that has served others while this session was away. It
// returns false if the session is over by that.
func (c *Client) hear(q *server.TakeoverRequest) bool {
	select {
	case <-c.doubt():
	case <-time.After(emptiedLimit):
	}
	c.mu.Lock()
	ins := slices.Collect(maps.Values(c.inodes))
	c.mu.Unlock()
	for _, in := range ins {
		_, taken := slices.BinarySearch(q.Taken, in.ino)
		in.mu.Lock()
		// From pages that are not emptied yet changes may still come back.
		if taken && (in.hold.MayComeBack() || in.uncommitted() || in.late != nil) {
			in.mu.Unlock()
			return false
		}
		if taken || in.hold.Mode() == server.Read {
			in.forget()
		}
		in.mu.Unlock()
	}
	return true
}
