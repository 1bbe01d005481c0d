package client

import (
	"context"
	"iter"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// Compaction changes where a file's bytes are without recalling a lease, so cached extents may name blocks that are
// about to be collected. They give the right bytes until then, and a read that finds its block gone replaces them.
//
// Lost changes are saved with all extents of their file, whose blocks this node therefore protects (Tree.Bases). So
// the client loads all extents of a file that it changes, and replaces them when a renewal reports relocations. It does
// neither beyond maxWhole extents.

const (
	// relocatedEvery is how often the client checks for relocations.
	relocatedEvery = 2 * time.Second
	// relocatedRest is how many times as long as it took to replace the extents the client waits afterwards,
	// up to relocatedNap.
	relocatedRest = 10
	relocatedNap  = time.Minute
	// relocatedFile and relocatedExtent bound the time that counts as such work, for a file and for each of its
	// extents. The remainder was spent waiting for a leader, and resting for it would only keep old blocks longer.
	relocatedFile   = 10 * time.Millisecond
	relocatedExtent = 50 * time.Microsecond
)

// errTooManyExtents ends a fetchAll at its caller's limit.
var errTooManyExtents = errs.E(errs.TooLarge, "load extents", "", "the file has too many")

// inodeSet is a set of inodes that is safe for concurrent use. Its lock is a leaf.
type inodeSet struct {
	mu  sync.Mutex
	all map[*inode]struct{}
}

func (s *inodeSet) add(in *inode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[*inode]struct{}{}
	}
	s.all[in] = struct{}{}
}

// take empties the set and returns its inodes.
func (s *inodeSet) take() iter.Seq[*inode] {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.all
	s.all = nil
	return maps.Keys(all)
}

// followRelocations keeps cached extents current until ctx ends.
func (cc *contentCache) followRelocations(ctx context.Context) {
	for seen, rest := uint64(0), time.Duration(0); ctx.Err() == nil; {
		clock.Sleep(ctx, relocatedEvery+rest)
		if n := cc.sess.Relocations(); n != seen {
			seen = n
			for _, in := range cc.inodes.all() {
				cc.outdateExtents(in)
			}
		}
		var worked time.Duration
		for in := range cc.incomplete.take() {
			in.mu.Lock()
			began := time.Now()
			if !cc.completeExtents(ctx, in) {
				cc.incomplete.add(in)
			}
			worked += min(time.Since(began), relocatedFile+time.Duration(in.content.extents.Len())*relocatedExtent)
			in.mu.Unlock()
		}
		rest = min(relocatedRest*worked, relocatedNap)
	}
}

// outdateExtents records that a file's extents may have moved. It drops those of an idle file.
func (cc *contentCache) outdateExtents(in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch c := &in.content; {
	case !c.loading() && !c.extents.NamesBlocks(): // a request may predate the relocation
	case !c.loading() && in.idle():
		in.dropContent()
	default:
		c.usePaging().outdated = true
		cc.incomplete.add(in)
	}
}

// completeExtents fetches all extents of a file if they are complete but outdated, or if the file is being changed. It
// returns false if it should be called again later. The caller holds in.mu.
func (cc *contentCache) completeExtents(ctx context.Context, in *inode) (done bool) {
	c := &in.content
	switch p := c.paging; {
	case p == nil, in.hold.Mode() == server.None: // a read may have loaded pages after a recall; the next lease drops them
		return true
	case c.extents.Empty():
		return !c.loading()
	case c.extents.Len() > maxWhole || in.attr.Alloc > maxWhole*ids.MaxBlock:
		p.tooLarge = true
		return true
	case c.extents.Complete():
		if !p.outdated {
			return true
		}
	case p.tooLarge:
		return true
	case !p.written && !in.changes.Dirty():
		return false
	}
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	all, current, err := cc.fetchAll(ctx, in, cc.sess.Epoch(), maxWhole, cc.extentLimit())
	if current {
		in.dropContent()
		c.extents.Set(all)
	} else if err == errTooManyExtents && c.paging != nil {
		c.paging.tooLarge = true
	}
	return current || err == errTooManyExtents
}

// protected reports whether Tree.Bases protects the file's blocks. Incomplete extents are not saved with lost changes,
// and outdated ones that are not replaced would keep old blocks for ever.
func (c *contentState) protected() bool {
	return c.extents.Complete() && (c.paging == nil || !c.paging.outdated || !c.paging.tooLarge)
}

// reload returns all extents of a file, which the caller owns. It asks the leader again if the known extents name
// blocks. Other extents cannot be stale, and the leader may not have heard of a new file yet. On success it returns
// with in.mu held. The caller is admitted.
func (cc *contentCache) reload(ctx context.Context, in *inode) (journal.Extents, error) {
	in.mu.Lock()
	c, epoch := &in.content, cc.sess.Epoch()
	for !c.extents.Complete() || c.extents.NamesBlocks() {
		all, current, err := cc.fetchAll(ctx, in, epoch, math.MaxInt, math.MaxInt)
		if err != nil {
			in.mu.Unlock()
			return nil, err
		}
		if current {
			if len(all) <= maxWhole {
				c.extents.Set(slices.Clone(all))
				c.extents.Trim(cc.extentLimit(), nil)
			}
			return all, nil
		}
	}
	return slices.Clone(c.extents.All()), nil
}

// namesBlock reports whether one of the extents names the block.
func namesBlock(extents iter.Seq[meta.Extent], block ids.BlockName) bool {
	for e := range extents {
		if e.Block != nil && *e.Block == block {
			return true
		}
	}
	return false
}

// relocated reports whether the file has stopped naming a block within [off, end). The caller is admitted.
func (cc *contentCache) relocated(ctx context.Context, in *inode, block ids.BlockName, off, end uint64) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	c, epoch := &in.content, cc.sess.Epoch()
	if c.extents.Known(off, end) && !namesBlock(c.extents.Range(off, end), block) { // another read has replaced them
		return true
	}
	defer c.want(journal.Range{Lo: off, Hi: end})()
	for at := off; at < end; {
		page, err := cc.fetchPage(ctx, in, epoch, server.ExtentsRequest{From: at, To: end, Size: randomPage})
		if err != nil {
			return false
		}
		if page != nil {
			at = page.Hi
		}
	}
	if namesBlock(c.extents.Range(off, end), block) {
		return false
	}
	if c.paging.outdated && !c.protected() { // more blocks will be gone, and a small page costs less than a failed read
		c.extents.ForgetBlocks()
		c.paging.outdated = false
	}
	return true
}
