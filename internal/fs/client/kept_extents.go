package client

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
)

// Lost changes are saved with all extents of their file, whose blocks this node therefore protects (Tree.Bases). Once
// the session is lost, it is too late to ask for them. So the client *keeps* the extents of a file that it writes: it
// loads them all in the background, once under each write lease. Its own commits then update them, and it asks the
// leader for the ranges that folds and relocations have moved. Only a leader that cannot tell costs another load.

const (
	// keptFileUpTo bounds the memory for one kept file's extents.
	keptFileUpTo = 256 << 20
	// keptUnread is the size above which a file is kept although it is only written. Smaller ones would cost a request each.
	keptUnread = 4 << 20

	// relocatedEvery is how often the client checks for relocations, and repeats a request that has failed.
	relocatedEvery = 2 * time.Second
	// catchUpPause is the pause after all files have caught up. It spares nodes that take turns with a lease.
	catchUpPause = 100 * time.Millisecond
	// catchUpShare and catchUpBurst limit that work to a tenth of the time, once a burst is used up.
	catchUpShare = 10
	catchUpBurst = 10 * time.Second
	// catchUpRequest and catchUpExtent bound the time that counts as such work, for a request and for each of its
	// extents. The remainder was spent waiting for a leader, and resting for it would only keep old blocks longer.
	catchUpRequest = 10 * time.Millisecond
	catchUpExtent  = 50 * time.Microsecond
)

// keptState is the state of keeping a file's extents complete and current.
type keptState struct {
	kept      bool
	abandoned bool // the file cannot be kept under this lease
	outdated  bool // the leader may have moved extents after the cursor

	cursor   server.MoveCursor // zero if the leader has given none
	passing  bool              // all extents are being fetched, and those from passFrom on may predate the cursor
	passFrom uint64
}

// behind reports whether the leader may have moved extents since they were loaded.
func (k *keptState) behind() bool { return k.outdated || k.passing }

// giveUp stops keeping the file until its lease ends.
func (k *keptState) giveUp() { *k = keptState{abandoned: true, outdated: k.behind()} }

// followed reports whether moved extents are replaced in the background. For a small file that is worth it even if
// it is only read.
func (c *contentState) followed() bool {
	if p := c.paging; p != nil && (p.kept || p.abandoned) {
		return p.kept
	}
	return c.extents.Complete() && c.extents.Len() <= maxWhole
}

// protected reports whether Tree.Bases protects the file's blocks. Incomplete extents are not saved with lost changes,
// and outdated ones that are not replaced would keep old blocks for ever.
func (c *contentState) protected() bool {
	return c.extents.Complete() && (c.paging == nil || !c.paging.behind() || c.followed())
}

// cheaperToFollow reports whether following the moves of an idle file costs less than loading its extents again.
func (c *contentState) cheaperToFollow() bool {
	p := c.paging
	return p != nil && p.kept && p.cursor.Log != 0 && c.extents.Complete() && c.extents.Len() > maxWhole
}

// partlyKept reports whether the background load of a kept file has begun and not ended. Changes that were lost now
// would be saved without the file's other content, so Write and SetAttr commit each change of content at once.
func (c *contentState) partlyKept() bool {
	return c.paging != nil && c.paging.kept && !c.extents.Empty() && !c.extents.Complete()
}

// keptInUse reports whether the file is kept, and open or being changed. The caller holds in.mu.
func (in *inode) keptInUse() bool {
	return in.content.paging != nil && in.content.paging.kept && !in.idle()
}

// keptLimit returns the bytes of memory beyond which a file is no longer kept.
func (cc *contentCache) keptLimit() int { return cmp.Or(cc.keepUpTo, keptFileUpTo) }

// keepExtents starts to keep the extents of a file under a write lease. The caller holds in.mu.
func (cc *contentCache) keepExtents(in *inode) {
	c := &in.content
	switch p := c.paging; {
	case p != nil && (p.kept || p.abandoned), in.hold.Mode() != server.Write:
	case cc.cfg.Remote && (c.extents.NamesBlocks() || in.attr.Alloc > 2*keptUnread): // lost changes cannot refer to another site's blocks
	case c.extents.Complete() && c.extents.Memory() == 0: // so few are never trimmed, and always followed
	case (in.attr.Alloc/ids.MaxBlock+1)*journal.BlockMemory > uint64(cc.keptLimit()):
		c.usePaging().giveUp()
	default:
		p = c.usePaging()
		// A file that this node has written from the start has no cursor. Getting one costs a load, which is still cheap.
		p.outdated = p.outdated || p.cursor.Log == 0 && !cc.cfg.Remote && c.extents.Complete() && c.extents.Len() <= maxWhole
		if p.kept = true; p.behind() || !c.extents.Complete() {
			cc.behind.add(in)
		}
	}
}

// outdate records that the leader may have moved some of a file's extents. The caller holds in.mu.
func (cc *contentCache) outdate(in *inode) {
	in.content.usePaging().outdated = true
	if in.content.followed() {
		cc.behind.add(in)
	}
}

// followRelocations keeps cached extents complete and current until ctx ends. The files take turns, a request each.
func (cc *contentCache) followRelocations(ctx context.Context) {
	tick := time.NewTicker(relocatedEvery)
	defer tick.Stop()
	var seen uint64
	var failed []*inode
	var rested time.Time // when the rests for the work so far are over
	for {
		select {
		case <-ctx.Done():
			return
		case <-cc.behind.added():
		case <-tick.C:
			if n := cc.sess.Relocations(); n != seen {
				seen = n
				for _, in := range cc.inodes.all() {
					cc.outdateExtents(in)
				}
			}
			for _, in := range failed {
				cc.behind.add(in)
			}
			failed = nil
			continue
		}
		pause := catchUpPause
		for _, in := range cc.behind.take() {
			began := time.Now()
			extents, again, err := cc.catchUp(ctx, in)
			if err != nil {
				failed = append(failed, in)
			} else if again {
				cc.behind.add(in)
				pause = 0
			}
			if earliest := began.Add(-catchUpShare * catchUpBurst); rested.Before(earliest) {
				rested = earliest
			}
			rested = rested.Add(catchUpShare * min(time.Since(began), catchUpRequest+time.Duration(extents)*catchUpExtent))
			if rest := time.Until(rested); rest > 0 && !clock.Sleep(ctx, rest) {
				return
			}
		}
		if pause > 0 {
			clock.Sleep(ctx, pause)
		}
	}
}

// catchUp makes one request toward complete and current extents of a followed file. It returns how many it has
// fetched, and whether it should be called again. After an error it should be, but later.
func (cc *contentCache) catchUp(ctx context.Context, in *inode) (extents int, again bool, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	c := &in.content
	p := c.paging
	if p == nil || !c.followed() || in.hold.Mode() == server.None { // a read may have loaded pages after a recall
		return 0, false, nil
	}
	defer c.want(journal.Range{})()
	if in.idle() && !c.extents.Complete() { // the next change continues
		p.kept = false
		return 0, false, nil
	}
	q, ok := p.nextRequest(c.extents.Complete())
	if !ok {
		return 0, false, nil
	}
	if cc.cfg.Remote { // its replies are validated as pages
		q.Since = nil
	}
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	var page extentPage
	f, epoch := &extentFetch{}, cc.sess.Epoch()
	current, err := cc.runFetch(ctx, in, epoch, f, func(ctx context.Context) (err error) {
		page, err = cc.askPage(ctx, in.ino, epoch, q)
		return err
	})
	if !current {
		p.outdated = p.outdated || q.From == 0 && !c.extents.Empty()
		if err != nil && p.kept && ctx.Err() == nil && cc.sess.Epoch() == epoch && !session.Retryable(err) { // it may be unreadable
			p.giveUp()
		}
		return 0, true, err
	}
	if page.followed {
		for _, e := range page.extents {
			c.extents.Put(e)
		}
		p.cursor, p.outdated = page.cursor, p.outdated || page.more
	} else {
		c.extents.Fill(page.Lo, page.Hi, page.extents)
		if p.passing, p.passFrom = page.Hi != journal.Uncut, page.Hi; q.From == 0 {
			p.cursor = page.cursor
		}
	}
	c.extents.Apply(f.during)
	if c.trim(cc.extentLimit(), cc.keptLimit()); cc.cfg.checkPaged(c.extents.Memory()) != nil {
		p.giveUp()
	}
	return len(page.extents), p.behind() || !c.extents.Complete(), nil
}

// nextRequest returns the request for catchUp, if any. One from offset 0 clears outdated.
func (k *keptState) nextRequest(complete bool) (q server.ExtentsRequest, ok bool) {
	switch {
	case k.passing && (!k.outdated || k.cursor.Log == 0): // moves go first, because the leader forgets them
		return server.ExtentsRequest{From: k.passFrom}, true
	case !k.passing && !complete:
		k.cursor = server.MoveCursor{} // begins a pass
	case !k.outdated:
		return q, false
	}
	k.outdated = false
	return server.ExtentsRequest{Since: new(k.cursor)}, true
}

// inodeSet is a set of inodes that is safe for concurrent use. Its lock is a leaf.
type inodeSet struct {
	mu   sync.Mutex
	all  map[*inode]struct{}
	wake chan struct{}
}

// added returns a channel that has a value if an inode was added since the last one was received.
func (s *inodeSet) added() chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wake == nil {
		s.wake = make(chan struct{}, 1)
	}
	return s.wake
}

func (s *inodeSet) add(in *inode) {
	s.mu.Lock()
	if s.all == nil {
		s.all = map[*inode]struct{}{}
	}
	s.all[in] = struct{}{}
	s.mu.Unlock()
	select {
	case s.added() <- struct{}{}:
	default:
	}
}

// take empties the set and returns its inodes.
func (s *inodeSet) take() []*inode {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.all
	s.all = nil
	return slices.Collect(maps.Keys(all))
}
