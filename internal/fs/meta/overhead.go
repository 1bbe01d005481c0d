package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// An inode's extras are the metadata that a user can grow without creating files: its extended attributes, a symbolic
// link's target, and its further names. What exceeds freeExtras is its overhead, which counts against quotas like content.
//
// Each inode records the overhead with which it is counted, so exactly that is given back. One that an earlier release
// has written records none until its extras next grow. A change of these numbers needs new Rules.
const (
	// overheadRules are the first Rules that count overhead.
	overheadRules = 4
	// freeExtras covers a usual ACL, security label or target, as the inode of a local file system does.
	freeExtras = 512
	// keyExtras is what a key costs beside the name and the value of its extended attribute.
	keyExtras = 32
	// LinkExtras is what each name after the first costs. It does not depend on the name, so that a rename is free.
	LinkExtras = 256
)

// XattrExtras returns the extras of an extended attribute whose value has so many bytes.
func XattrExtras(name string, size int) uint64 { return uint64(keyExtras + len(name) + size) }

// Extras returns an inode's extras apart from its extended attributes.
func (a *Attr) Extras() (n uint64) {
	if a.Mode&sIFMT == sIFLNK {
		n = a.Size
	}
	if !isDir(a.Mode) && a.Nlink > 1 {
		n += uint64(a.Nlink-1) * LinkExtras
	}
	return n
}

// CreateExtras returns at least the extras of what op creates in a directory whose default ACL has so many bytes.
func (op *Op) CreateExtras(defaultList int) uint64 {
	switch {
	case op.Target != "" || defaultList == 0:
		return uint64(len(op.Target))
	case isDir(op.Mode):
		return XattrExtras(AccessList, defaultList) + XattrExtras(DefaultList, defaultList)
	}
	return XattrExtras(AccessList, defaultList)
}

// Overhead returns the bytes that count against quotas for an inode with these extras.
func Overhead(extras uint64) uint64 { return extras - min(extras, freeExtras) }

// extras returns the extras of an inode whose record and extended attributes are as stored.
func (s *store) extras(n *inode) uint64 {
	if n.Overhead > 0 {
		return n.Overhead + freeExtras
	}
	return s.countExtras(n)
}

func (s *store) countExtras(n *inode) uint64 {
	sum := n.Attr.Extras()
	if lo := s.Key(tagXattr, uint64(n.Attr.Ino)); n.Xattrs > 0 {
		s.Scan(lo, kv.After(lo), func(k, v []byte) bool {
			sum += XattrExtras(string(k[8:]), len(v))
			return true
		})
	}
	return sum
}

// Extras returns an inode's attributes and extras.
func (v View) Extras(ino ids.Inode) (_ Attr, extras uint64, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(ino)
	if !ok {
		return Attr{}, 0, gone("getattr", ino)
	}
	return n.Attr, v.s.extras(&n), nil
}

// putXattr sets an extended attribute.
func (t *txn) putXattr(n *node, name string, value []byte) {
	key := t.store.named(tagXattr, n.Attr.Ino, name)
	if old, exists := t.Get(key); exists {
		n.grown -= int64(XattrExtras(name, len(old)))
	} else {
		n.Xattrs++
	}
	n.grown += int64(XattrExtras(name, len(value)))
	t.set(key, value)
}

// deleteXattr removes an extended attribute, if it exists.
func (t *txn) deleteXattr(n *node, name string) {
	key := t.store.named(tagXattr, n.Attr.Ino, name)
	if old, exists := t.Get(key); exists {
		n.grown -= int64(XattrExtras(name, len(old)))
		n.Xattrs--
		t.delete(key)
	}
}

// countOverhead updates the overhead of the inodes that the command has changed. A recorded overhead is kept up whatever
// the command's rules are, because a new leader may not know yet that the upgrade is finalized.
func (t *txn) countOverhead() {
	for _, n := range t.order {
		was, grown := n.Overhead, n.grown+int64(n.Attr.Extras())
		switch {
		case n.gone:
			n.Overhead = 0
		case was > 0:
			n.Overhead = uint64(max(0, int64(was)+grown))
		case !t.overheads || grown <= 0 || n.Attr.Ino == t.volume.Root():
		case n.stored.Inodes == 0: // it is new
			n.Overhead = Overhead(uint64(grown))
		default:
			n.Overhead = Overhead(t.countExtras(&n.inode))
		}
		if n.Overhead != was {
			t.counts().Overhead += n.Overhead - was
		}
	}
}
