package meta

import (
	"bytes"
	"context"
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/store/blockset"
)

// Attrs reads the attributes of many inodes of the present. In the order of their numbers it is
// several times as fast as GetAttr. One goroutine uses it at a time.
type Attrs struct {
	s  store
	it kv.Cursor

	// Get reuses these, so that it does not allocate.
	key []byte
	n   inode
}

// Attrs returns a reader, which must be closed.
func (v View) Attrs() (a *Attrs, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagInode)
	return &Attrs{s: v.s, it: v.s.Present(lo, kv.After(lo)), key: v.s.Key(tagInode, 0)}, nil
}

// Get returns the attributes of ino; bare: it has no extended ones.
func (a *Attrs) Get(ino ids.Inode) (at Attr, bare bool, err error) {
	defer kv.Catch(&err)
	key := binary.BigEndian.AppendUint64(a.key[:len(a.key)-8], uint64(ino))
	// The next one is mostly the one wanted.
	if a.s.Overlay != nil || !(a.it.Valid() && a.it.Next() && bytes.Equal(a.it.Key(), key)) && !(a.it.SeekGE(key) && bytes.Equal(a.it.Key(), key)) {
		if err := a.it.Error(); err != nil {
			stateName.FailRead(key, err)
		}
		n, ok := a.s.inode(ino) // of a snapshot, or a root that never changed
		if !ok {
			return Attr{}, false, gone("getattr", ino)
		}
		return n.Attr, n.Xattrs == 0, nil
	}
	val, err := a.it.ValueAndErr()
	if err != nil {
		stateName.FailRead(key, err)
	}
	a.n = inode{}
	a.s.Decode(key, val, &a.n)
	return a.n.Attr, a.n.Xattrs == 0, nil
}

// Close frees it.
func (a *Attrs) Close() error { return a.it.Close() }

// PastBytes returns how many bytes snapshots alone keep: the content of what was changed or removed
// since. It looks at that alone, until ctx ends; whole: that was all, and otherwise n is an estimate that is too low. A block counts once, without
// the parts that the file still has. The view's reader has to give one moment.
func (v View) PastBytes(ctx context.Context) (n uint64, whole bool, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.Overlay = nil
	lo := s.Key(tagExtent)
	now := s.Present(lo, kv.After(lo))
	defer now.Close() // its errors are seen by uses
	var blocks blockset.Sample
	for i, snap := range s.snapshots() {
		if i == 0 { // else nothing is removed for their sake
			s.remains(ctx, &blocks, &n)
		}
		past := s.kept(snap.id, lo)
		s.Scan(past, kv.After(past), func(k, val []byte) bool {
			old, there := pastValue(val)
			if !there {
				return ctx.Err() == nil
			}
			var e Extent
			s.Decode(k, old, &e)
			switch {
			case e.Block == nil:
				n += uint64(e.Len)
			case blocks.Takes(*e.Block):
				blocks.Add(*e.Block, e.From+e.Len-s.uses(now, inoOf(k[9:]), &e))
			}
			return ctx.Err() == nil
		})
	}
	_, bytes := blocks.Count()
	if n += bytes; ctx.Err() == nil {
		return n, true, nil
	}
	if state := s.indexState(); state.complete() && state.Snapshots > 0 { // blocks beyond what the files could need
		n = max(n, state.Live-min(state.Live, state.Freed+s.counters().Bytes))
	}
	return n, false, nil
}

// remains counts what removed files have left in its place until the log comes to it.
func (s *store) remains(ctx context.Context, blocks *blockset.Sample, n *uint64) {
	lo := s.Key(tagRemains)
	s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		file := s.Key(tagExtent, number(k, 0))
		s.Scan(file, kv.After(file), func(k, val []byte) bool {
			var e Extent
			s.Decode(k, val, &e)
			if e.Block == nil {
				*n += uint64(e.Len)
			} else {
				blocks.Add(*e.Block, e.From+e.Len)
			}
			return ctx.Err() == nil
		})
		return ctx.Err() == nil
	})
}

// uses returns how many bytes of the block of e, up to the end of e, ino still has in their old place. it is
// over all extents.
func (s *store) uses(it kv.Cursor, ino ids.Inode, e *Extent) (n uint32) {
	file := s.Key(tagExtent, uint64(ino))
	from := e.Off - min(e.Off, uint64(e.From))
	for ok := it.SeekGE(s.Key(tagExtent, uint64(ino), from)); ok && bytes.HasPrefix(it.Key(), file); ok = it.Next() {
		val, err := it.ValueAndErr()
		if err != nil {
			stateName.FailRead(it.Key(), err)
		}
		var p Extent
		s.Decode(it.Key(), val, &p)
		if p.Off >= e.End() {
			break
		}
		if p.Block != nil && *p.Block == *e.Block {
			n += p.Part(from, e.End()).Len
		}
	}
	if err := it.Error(); err != nil {
		stateName.FailRead(file, err)
	}
	return min(n, e.From+e.Len)
}
