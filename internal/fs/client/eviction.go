package client

import (
	"context"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// sweeper releases idle leases and evicts unused inodes.
type sweeper struct {
	sess    *session.Session
	inodes  *inodeTable
	handles *handleTable
	backlog *backlog
	kernel  *kernelCache
	leases  *leaseHolder

	done chan struct{} // asks run to release all idle leases now

	// Used only by run.
	cached, names, contents share     // inodes, directory entries and bytes of inline content at the last sweep
	extents, kept           share     // bytes of trees of extents, of other files and of kept ones, likewise
	pruned                  []newFile // see evictNew
}

func newSweeper(c *Client) *sweeper {
	t := c.cfg.totals
	return &sweeper{sess: c.sess, inodes: c.inodes, handles: c.handles, backlog: c.backlog, kernel: c.kernel, leases: c.leases,
		done: make(chan struct{}, 1), cached: share{total: &t.inodes}, names: share{total: &t.names}, contents: share{total: &t.contents},
		extents: share{total: &t.extents}, kept: share{total: &t.kept}}
}

// The limits apply to all volumes together.
const (
	// keepInodes is how many idle inodes the cache keeps.
	keepInodes = 100_000
	// idleFor is how long an inode is unused before its lease is released, and idleForFull the same above
	// keepInodes.
	idleFor     = 5 * time.Minute
	idleForFull = 25 * time.Second
	// sweepEvery is the interval between sweeps.
	sweepEvery = 10 * time.Second
	// contentsUpTo is how many bytes of idle file contents are cached, and contentIdle is the minimum time for
	// which they stay. The kernel has its own pages of what was read.
	contentsUpTo = 16 << 20
	contentIdle  = 10 * time.Second
	// extentsUpTo is how many bytes the trees of extents may take after a sweep.
	extentsUpTo = 2 * fileExtentsUpTo
	// keptUpTo is the same for the kept files in use, which count separately.
	keptUpTo = 2 * keptFileUpTo
	// keepNames is how many directory entries the cache keeps. Above it, directories are released after namesIdle.
	keepNames = 150_000
	namesIdle = 10 * time.Second
	// sweepsKept is for how many sweeps an inode stays after the table has returned it, even without a lease.
	sweepsKept = 2
	// releasesAtOnce is how many idle leases are given back with one message.
	releasesAtOnce = 1024
	// leftBehind is how many unused inodes may stay in the table of a client that is no longer swept.
	leftBehind = 16
)

// run releases idle leases and drops unused inodes until ctx ends. It stops a resting client that has nothing left to
// drop.
func (sw *sweeper) run(ctx context.Context, stop context.CancelCauseFunc) {
	timer := time.NewTimer(sweepEvery)
	defer timer.Stop()
	defer func() { sw.cached.set(0); sw.names.set(0); sw.contents.set(0); sw.extents.set(0); sw.kept.set(0) }()
	for {
		select {
		case <-ctx.Done():
			return
		case <-sw.inodes.created.due:
			sw.evictNew(ctx)
		case <-sw.done:
			sw.releaseAll(ctx)
			sw.rest()
		case <-timer.C:
			sw.sweepAll(ctx, keepNames)
			timer.Reset(sweepEvery)
		}
		if sw.sess.Resting() && sw.inodes.swept() {
			sw.sess.StopIfResting(stop)
		}
	}
}

// sweepAll is one periodic sweep. It releases idle directories while more than mostNames entries are cached.
func (sw *sweeper) sweepAll(ctx context.Context, mostNames int) {
	all := sw.inodes.beginSweep()
	full := sw.cached.set(len(all)) > keepInodes
	out := evictions{sweeper: sw, prune: full}
	much, contents, names := sw.contents.total.Load() > contentsUpTo, 0, 0
	for _, in := range all {
		contents += in.thin(much)
		names += in.cachedNames()
	}
	sw.contents.set(contents)
	sw.shedKept(all, keptUpTo)
	sw.shedExtents(all, extentsUpTo)
	names = sw.names.set(names)
	for _, in := range all {
		if ctx.Err() != nil {
			return
		}
		idle, own := idleFor, in.cachedNames()
		switch {
		case own > 0 && names > mostNames:
			idle = namesIdle
		case full:
			idle = idleForFull
		}
		if out.try(ctx, in, idle) {
			sw.names.Add(-int64(own))
			names -= own
		}
	}
	out.finish()
	sw.rest()
}

// cachedNames returns the number of a directory's cached entries.
func (in *inode) cachedNames() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	if f := in.names.former; f != nil {
		return len(in.names.entries) + len(f.entries)
	}
	return len(in.names.entries)
}

// evictions releases leases in batches, and then drops their inodes.
type evictions struct {
	*sweeper
	early bool // see inodeTable.drop
	prune bool // the kernel is asked to forget them too

	under session.State
	given []server.Held
	drop  []*inode
}

// try adds an inode if it has been idle for long enough, and reports whether it did.
func (e *evictions) try(ctx context.Context, in *inode, idle time.Duration) bool {
	if now, _ := e.sess.Current(); now != e.under || len(e.drop) == releasesAtOnce {
		e.finish()
		e.under = now
	}
	h, ok := e.sweep(ctx, in, idle)
	if h.Seq != 0 {
		e.given = append(e.given, h)
	}
	if ok {
		e.drop = append(e.drop, in)
	}
	return ok
}

// finish completes the current batch.
func (e *evictions) finish() {
	if len(e.given) > 0 {
		e.sess.Release(e.under, e.given...)
	}
	var inos []ids.Inode
	for _, in := range e.drop {
		if e.inodes.drop(in, e.early); e.prune {
			inos = append(inos, in.ino)
		}
	}
	e.kernel.prune(inos)
	e.given, e.drop = e.given[:0], e.drop[:0]
}

// thin drops an idle file's cached content if the cache is over its limit, and returns the bytes that remain.
func (in *inode) thin(much bool) (left int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	left = in.content.extents.InlineBytes()
	if left == 0 || !much || in.open.count > 0 || in.hold.InUse() || in.content.loading() || in.changes.Pending != nil || in.changes.Flushing != nil || clock.Now().Sub(in.used) < contentIdle {
		return left
	}
	in.dropContent()
	return 0
}

// shedKept stops keeping the extents of files in use while the node has more than most bytes of them, first the largest.
func (sw *sweeper) shedKept(all []*inode, most int) {
	sizes, own := map[*inode]int{}, 0
	for _, in := range all {
		in.mu.Lock()
		if n := in.content.extents.Memory(); n > 0 && in.keptInUse() {
			sizes[in], own = n, own+n
		}
		in.mu.Unlock()
	}
	for _, in := range slices.SortedFunc(maps.Keys(sizes), func(a, b *inode) int { return sizes[b] - sizes[a] }) {
		if sw.kept.set(own) <= most {
			return
		}
		in.mu.Lock()
		if in.keptInUse() {
			in.content.paging.giveUp()
		}
		in.mu.Unlock()
		own -= sizes[in]
	}
	sw.kept.set(own)
}

// shedExtents drops the trees of extents while the node has more than most bytes of them, first those of files that
// are not open. It spares the kept files in use.
func (sw *sweeper) shedExtents(all []*inode, most int) {
	var large []*inode
	own := 0
	for _, in := range all {
		in.mu.Lock()
		if n := in.content.extents.Memory(); n > 0 && !in.keptInUse() {
			large, own = append(large, in), own+n
		}
		in.mu.Unlock()
	}
	for _, open := range []bool{false, true} {
		for _, in := range large {
			if sw.extents.set(own) <= most {
				return
			}
			in.mu.Lock()
			if c := &in.content; (in.open.count > 0) == open && !in.keptInUse() {
				own = max(0, own-c.extents.Memory())
				abandoned := c.paging != nil && c.paging.abandoned
				if c.forget(); abandoned { // or the next change would load them all again
					c.usePaging().giveUp()
				}
			}
			in.mu.Unlock()
		}
	}
	sw.extents.set(own)
}

// sweep revokes the lease of an idle inode. It reports whether the inode may be dropped once the leader has
// been told.
func (sw *sweeper) sweep(ctx context.Context, in *inode, idle time.Duration) (h server.Held, drop bool) {
	in.mu.Lock()
	busy := !in.idle() || !in.dead && clock.Now().Sub(in.used) < idle
	held := in.hold.Mode() != server.None
	if !in.names.promised.hold() && clock.Now().Sub(sw.kernel.inherited) > in.names.promised.overlap() {
		in.unpromise()
	}
	s, _ := sw.sess.Current()
	stale := in.hold.Epoch() != s.Epoch
	in.mu.Unlock()
	if busy {
		return h, false
	}
	if held && !stale {
		ctx, cancel := opctx.Bounded(ctx)
		defer cancel()
		var err error
		if h, err = sw.leases.revoke(ctx, vfs.Request{}, in); err != nil || h.Seq == 0 {
			return server.Held{}, false
		}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.names.former = nil
	return h, !in.damaged
}

// mayDrop reports whether the inode's cached state may be dropped, apart from the kernel's lookups. The caller
// holds in.mu and inodeTable.mu.
func (in *inode) mayDrop() bool {
	return in.ino != ids.RootInode && in.idle() && in.hold.Mode() == server.None && !in.damaged
}

// maySleep reports whether a file that mayDrop may be asleep. The caller holds in.mu.
func (in *inode) maySleep() bool {
	switch in.attr.Mode & syscall.S_IFMT {
	case 0, syscall.S_IFDIR: // a program's working directory may be removed by another
		return false
	}
	return in.slot != nil && in.kernel.transient == 0 && !in.hold.Pages.Paged() && !in.hold.Pages.Mapped() && !in.dead && in.changes.Late == nil && in.locks.Unused() &&
		(in.kernel.appended == 0 || clock.Now().Sub(in.kernel.appended) > appendedFor)
}

// rest releases the session if the volume is unused. Only the sweeper calls it, so no release of an idle
// lease is in transit.
func (sw *sweeper) rest() {
	sw.sess.Rest(func() bool { return sw.handles.size() == 0 && sw.backlog.clean() && sw.inodes.unused() })
}
