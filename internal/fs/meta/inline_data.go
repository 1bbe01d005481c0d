package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Folded says how many bytes of a file a command has moved from the state to blocks.
type Folded struct {
	Ino   ids.Inode
	Bytes uint64
	Ctime int64 // the file's
}

// fold is Command.Fold. It changes what keys say and not what they mean, so nothing is kept for
// snapshots: they read the same bytes under the same keys.
func (t *txn) fold(folds []Fold) *Results {
	for i := range folds {
		f := &folds[i]
		n, r := t.file(f.Ino)
		if r.refused() || n.Attr.Version != f.Version { // whoever has changed it has told the leader
			continue
		}
		if moved := t.foldOne(f.Ino, &f.Extent); moved > 0 {
			t.folded = append(t.folded, Folded{f.Ino, moved, n.Attr.Ctime})
		}
	}
	return &Results{}
}

// foldOne has what lies inside the state of a range say where it is in the block of to. Pieces that
// touch become one, unless a snapshot has the file too: it may have changed some of them since.
func (t *txn) foldOne(ino ids.Inode, to *Extent) (moved uint64) {
	var one Extent // of pieces
	pieces := 0
	save := func() {
		if pieces > 1 {
			t.wipe(t.Key(tagExtent, uint64(ino), one.Off+1), t.Key(tagExtent, uint64(ino), one.End()))
		}
		if pieces > 0 {
			t.insertExtent(t.Key(tagExtent, uint64(ino), one.Off), &one)
		}
		pieces = 0
	}
	shared := t.shared(ino)
	for e := range t.inlineWithin(ino, Range{to.Off, to.End()}) {
		if e.End() > to.End() {
			continue
		}
		if pieces == 0 || shared || one.End() != e.Off {
			save()
			one = to.Part(e.Off, e.Off)
		}
		one.Len += e.Len
		moved += uint64(e.Len)
		pieces++
	}
	save()
	return moved
}

// Inside returns up to limit files, in order from one on, that have received inline data since an IndexCommand last
// listed them as packed. It also returns where to go on: NoInode if that was all.
func (v View) Inside(from ids.Inode, limit int) (inos []ids.Inode, next ids.Inode, err error) {
	defer kv.Catch(&err)
	v.s.Overlay, next = nil, NoInode
	v.s.Scan(v.s.Key(tagInline, uint64(from)), kv.After(v.s.Key(tagInline)), func(k, _ []byte) bool {
		if len(inos) == limit {
			next = inoOf(k)
			return false
		}
		inos = append(inos, inoOf(k))
		return true
	})
	return inos, next, nil
}

// InlineBytes returns an upper bound on the inline data of the files that Inside lists. It is 0 while the index is being
// built.
func (v View) InlineBytes() (_ uint64, err error) {
	defer kv.Catch(&err)
	if state := v.s.indexState(); state.complete() {
		return state.Inline, nil
	}
	return 0, nil
}
