package meta

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// remove makes an inode without names and keepers cease to exist.
func (t *txn) remove(n *node) {
	ino := uint64(n.Attr.Ino)
	large := t.indexer != nil && n.Attr.Alloc > uint64(promptSteps*t.most)*ids.MaxBlock // too many references for one command
	buried := large || (n.Attr.Alloc > 0 || n.Xattrs > 0) && t.shared(n.Attr.Ino)
	if buried {
		t.bury(n)
	}
	if n.Attr.Alloc > 0 {
		inline := !buried && t.clearExtents(n)
		if key := t.Key(tagInline, ino); t.indexer != nil && (inline || t.Has(key)) {
			t.Erase(key)
		}
		t.alloc(n, -int64(n.Attr.Alloc))
	}
	if n.Xattrs > 0 && !buried {
		lo := t.Key(tagXattr, ino)
		t.clear(lo, kv.After(lo))
	}
	t.saveLocks(n.Attr.Ino, nil)
	t.counts().Inodes--
	n.gone = true
	t.soil(n)
	t.gone = append(t.gone, n.Attr.Ino)
}

// clearExtents deletes a file's extents. Most small files have only one, which is found without a scan.
// It reports whether it has found such an extent with inline data.
func (t *txn) clearExtents(n *node) (inline bool) {
	if !t.dry() && n.Attr.Alloc <= ids.MaxBlock {
		var e Extent
		if key := t.Key(tagExtent, uint64(n.Attr.Ino), 0); t.Load(key, &e) && uint64(e.Len) == n.Attr.Alloc {
			t.deleteExtent(key, &e)
			return e.Data != nil
		}
	}
	lo := t.Key(tagExtent, uint64(n.Attr.Ino))
	t.clear(lo, kv.After(lo))
	return false
}

// orphan deals with n, whose last name went: the sessions of keep that are open
// keep it; without any it ceases to exist.
func (t *txn) orphan(n *node, keep []ids.Session) {
	keep = append([]ids.Session(nil), keep...)
	slices.Sort(keep)
	kept := false
	for i, id := range keep {
		if i > 0 && keep[i-1] == id {
			continue
		}
		if _, open := t.store.session(id); open {
			t.set(t.Key(tagKeeper, uint64(n.Attr.Ino), uint64(id)), nil)
			t.set(t.Key(tagKept, uint64(id), uint64(n.Attr.Ino)), nil)
			kept = true
		}
	}
	if !kept {
		t.remove(n)
	}
}

func (t *txn) keepers(ino ids.Inode) []ids.Session {
	var out []ids.Session
	lo := t.Key(tagKeeper, uint64(ino))
	t.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		out = append(out, ids.Session(number(k, 1)))
		return true
	})
	return out
}

// dropKeeper makes session id keep ino no longer.
func (t *txn) dropKeeper(ino ids.Inode, id ids.Session) {
	t.delete(t.Key(tagKeeper, uint64(ino), uint64(id)))
	t.delete(t.Key(tagKept, uint64(id), uint64(ino)))
	if n := t.node(ino); n != nil && n.Attr.Nlink == 0 && len(t.keepers(ino)) == 0 {
		t.remove(n)
	}
}

// retire is OpRetire: from here on the volume stays as empty as it is. There is no
// way back: once it has been done, it is done whatever is left in it.
func (t *txn) retire(op *Op) refusal {
	if t.volume == 0 || op.Ino != t.volume.Root() {
		return no(errs.Invalid, "inode %d is not the root of a volume that can be deleted", op.Ino)
	}
	c := t.counts()
	if !c.Retired && op.Flags&RetireForce == 0 {
		switch {
		case c.Inodes > 1:
			return no(errs.NotEmpty, "it has %d files and directories", c.Inodes-1)
		case c.Newest != 0:
			return no(errs.NotEmpty, "it has snapshots")
		}
	}
	c.Retired = true
	return done
}

// drop is OpDrop: it succeeds also when the session keeps nothing there.
func (t *txn) drop(op *Op) refusal {
	if _, kept := t.Get(t.Key(tagKeeper, uint64(op.Ino), uint64(t.session))); kept {
		t.dropKeeper(op.Ino, t.session)
	}
	return done
}
