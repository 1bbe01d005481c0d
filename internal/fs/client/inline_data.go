package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// foldAt is how many bytes of a file may be inline in the metadata before a flush starts to move them to blocks, or in the cache.
// Every node that reads the file must first fetch them and then hold them in memory. SQLite's log, which is
// overwritten repeatedly, stays below the limit; in a block, overwritten data would keep its space.
const foldAt = 4 << 20

// inlinedLeast is the fewest bytes for which a write counts in inlinedFiles, which bounds its lists.
const inlinedLeast = 512

// inlinedFiles remembers the files whose inline data the leader is about to move to blocks.
type inlinedFiles struct {
	recent, older []ids.Inode
	bytes         int // that the recent ones have received
}

// shedInline keeps inline data from piling up in the cache while the leader moves it to blocks. Each time that flushes
// have carried foldAt bytes, it sheds the files of the period before, which the leader has dealt with by then.
func (fl *flusher) shedInline(files []*journal.File) {
	l := &fl.inlined
	for _, f := range files {
		if f.Inline > 0 && f.Attr.Size > meta.MaxInline {
			if l.bytes += max(f.Inline, inlinedLeast); len(l.recent) == 0 || l.recent[len(l.recent)-1] != f.Ino {
				l.recent = append(l.recent, f.Ino)
			}
		}
	}
	if l.bytes < fl.foldAt {
		return
	}
	for _, ino := range l.older {
		if in := fl.inodes.awake(ino); in != nil {
			fl.content.shedInline(in, fl.foldAt)
		}
	}
	*l = inlinedFiles{older: l.recent}
}

// shedInline drops the inline data of an idle file, and that of a file in use if there are more than most bytes.
func (cc *contentCache) shedInline(in *inode, most int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch c := &in.content; {
	case c.extents.InlineBytes() == 0:
	case in.idle() && !c.loading() && !c.cheaperToFollow():
		in.dropContent()
	case c.extents.InlineBytes() <= most:
	case c.followed(): // lost changes need all extents, so they are replaced
		cc.outdate(in)
	default:
		c.extents.ForgetInline()
	}
}

// fold moves older inline data of one file to a block if there is too much of it, for a leader that does not. Otherwise
// a file that grows in small pieces would be stored entirely inline. The file's part of the flush then begins with an operation that
// rewrites the same bytes. A flush moves a whole block, which is more than it adds. A failure to move the data
// does not fail the flush.
//
// The committed content cannot change meanwhile: flushes are serialized, the write lease is held until this one
// ends, and hole punches in progress are counted.
func (fl *flusher) fold(ctx context.Context, from *batch, files []*journal.File) {
	ctx, cancel := context.WithTimeout(ctx, flushWithin) // another node may be waiting for the lease
	defer cancel()
	for _, f := range files {
		in := from.inodes[f.Ino]
		if !f.Grown || in.content.foldIn > 0 || min(f.Attr.Alloc, f.Cut) <= uint64(fl.foldAt) || fl.holes.Load() > 0 {
			continue
		}
		in.content.foldIn = fl.foldAt // after a failure, wait for as much new data
		inline, err := fl.content.inlineExtents(ctx, in, fl.foldAt)
		if err != nil {
			fl.cfg.Log.Debug("cannot move inline data to blocks", "inode", uint64(in.ino), "err", err)
			continue
		}
		op, b, n := journal.Fold(in.ino, inline.Below(f.Cut), fl.foldAt)
		if in.content.foldIn -= n; b == nil {
			continue
		}
		name, err := fl.cfg.Blocks.Put(ctx, b.AppendTo(nil))
		if err != nil {
			fl.cfg.Log.Debug("cannot move inline data to blocks", "inode", uint64(in.ino), "err", err)
			in.content.foldIn = fl.foldAt
			return
		}
		in.content.foldIn += b.Size()
		b.Stored(name)
		fl.packed[name] = b
		f.Ops = []meta.Op{op}
		return
	}
}
