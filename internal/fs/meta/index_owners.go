package meta

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// OwnerUsage counts the inodes of one owner, including orphans but not the volume's root, and the sum of their Attr.Alloc
// and overhead.
type OwnerUsage struct {
	UID    uint32 `cbor:"1,keyasint,omitempty"`
	Inodes uint64 `cbor:"2,keyasint,omitempty"`
	Bytes  uint64 `cbor:"3,keyasint,omitempty"`
}

func usageOf(n *inode) OwnerUsage { return OwnerUsage{n.Attr.Uid, 1, n.Attr.Alloc + n.Overhead} }

// charge adds to an owner's usage, modulo 2^64.
func (x *indexer) charge(u OwnerUsage) {
	i, found := slices.BinarySearchFunc(x.owners, u.UID, func(o OwnerUsage, uid uint32) int { return cmp.Compare(o.UID, uid) })
	if !found {
		x.owners = slices.Insert(x.owners, i, OwnerUsage{UID: u.UID})
	}
	x.owners[i].Inodes += u.Inodes
	x.owners[i].Bytes += u.Bytes
}

// addInode counts a stored inode during a build.
func (x *indexer) addInode(ino ids.Inode, value []byte) {
	var n inode
	if ino != x.s.volume.Root() && wire.Unmarshal(value, &n) == nil {
		x.charge(usageOf(&n))
	}
}

// inodeChanged counts a command's change of an inode, unless the build has yet to read that inode.
func (x *indexer) inodeChanged(key []byte, n *node) {
	if n.Attr.Ino == x.s.volume.Root() || !x.complete() && string(key[len(x.s.Prefix):]) >= x.Cursor {
		return
	}
	x.charge(OwnerUsage{n.stored.UID, -n.stored.Inodes, -n.stored.Bytes})
	if !n.gone {
		x.charge(usageOf(&n.inode))
	}
}

func (x *indexer) flushOwners() {
	for _, change := range x.owners {
		if change.Inodes == 0 && change.Bytes == 0 {
			continue
		}
		key, u := x.s.Key(tagOwner, uint64(change.UID)), x.s.ownerUsage(change.UID)
		if u.Inodes, u.Bytes = u.Inodes+change.Inodes, u.Bytes+change.Bytes; u.Inodes == 0 {
			x.s.Erase(key)
		} else {
			x.s.Put(key, wire.MustMarshal(&u))
		}
	}
	x.owners = nil
}

// ownerUsage treats a damaged record as missing: Check reports it.
func (s *store) ownerUsage(uid uint32) (u OwnerUsage) {
	if v, ok := s.Get(s.Key(tagOwner, uint64(uid))); !ok || wire.Unmarshal(v, &u) != nil {
		return OwnerUsage{UID: uid}
	}
	return u
}

// OwnerUsage returns what a user owns. While the index is being built, it returns the part that has been counted.
func (v View) OwnerUsage(uid uint32) (_ OwnerUsage, err error) {
	defer kv.Catch(&err)
	v.s.Overlay = nil
	return v.s.ownerUsage(uid), nil
}

// Owners yields the usage of each owner, by ascending UID, until yield returns false. It fails with class Busy while the
// index is being built.
func (v View) Owners(yield func(OwnerUsage) bool) (err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.index()
	s.Scan(s.Key(tagOwner), kv.After(s.Key(tagOwner)), func(k, val []byte) bool {
		var u OwnerUsage
		s.Decode(k, val, &u)
		return yield(u)
	})
	return nil
}
