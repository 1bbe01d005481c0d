package client

import (
	"context"
	"iter"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// Compaction changes where a file's bytes are without recalling a lease, so cached extents may name blocks that are
// about to be collected. They give the right bytes until then, and a read that finds its block gone replaces them.
// Some files' extents are replaced before that: see kept_extents.go.

// outdateExtents records that a file's extents may have moved. It drops those of most idle files.
func (cc *contentCache) outdateExtents(in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch c := &in.content; {
	case !c.loading() && !c.extents.NamesBlocks(): // a request may predate the relocation
	case !c.loading() && in.idle() && !c.cheaperToFollow():
		in.dropContent()
	default:
		cc.outdate(in)
	}
}

// reload returns all extents of a file, which the caller owns. It asks the leader again if the known extents name
// blocks. Other extents cannot be stale, and the leader may not have heard of a new file yet. On success it returns
// with in.mu held. The caller is admitted.
func (cc *contentCache) reload(ctx context.Context, in *inode) (journal.Extents, error) {
	in.mu.Lock()
	c, epoch := &in.content, cc.sess.Epoch()
	for !c.extents.Complete() || c.extents.NamesBlocks() {
		all, current, err := cc.fetchAll(ctx, in, epoch)
		if err != nil {
			in.mu.Unlock()
			return nil, err
		}
		if current {
			if len(all) <= maxWhole {
				c.extents.Set(slices.Clone(all))
				c.trim(cc.extentLimit(), cc.keptLimit())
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
	if c.paging.outdated && !c.followed() { // more blocks will be gone, and a small page costs less than a failed read
		c.extents.ForgetBlocks()
		c.paging.outdated = false
	}
	return true
}
