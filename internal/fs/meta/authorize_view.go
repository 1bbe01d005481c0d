package meta

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Authorize checks the permission bits of a client node's user, like an Authorizer.
func (v View) Authorize(u *User, a *Attr, want uint32) (err error) {
	defer kv.Catch(&err)
	if u.Owns(a) || v.s.permits(u, a, want) {
		return nil
	}
	return Denied(a.Ino, want)
}

// Done returns the stored results of a command, or nil.
func (v View) Done(s ids.Session, seq uint64) (_ *Results, err error) {
	defer kv.Catch(&err)
	var res Results
	if !v.s.Load(v.s.Key(tagDone, uint64(s), seq), &res) {
		return nil, nil
	}
	return &res, nil
}

// KeptBy reports whether a session keeps an inode that has no name.
func (v View) KeptBy(s ids.Session, ino ids.Inode) (kept bool, err error) {
	defer kv.Catch(&err)
	return v.s.Has(v.s.Key(tagKeeper, uint64(ino), uint64(s))), nil
}

// WalkEntries calls fn for the entries of the directories in [from, to) until it returns false. The name is
// valid only during the call.
func (v View) WalkEntries(from, to ids.Inode, fn func(dir ids.Inode, name []byte, ino ids.Inode) bool) (err error) {
	defer kv.Catch(&err)
	v.s.Scan(v.s.Key(tagEntry, uint64(from)), v.s.Key(tagEntry, uint64(to)), func(k, val []byte) bool {
		ino, _ := decodeEntry(k, val)
		return fn(inoOf(k), k[8:], ino)
	})
	return nil
}

// Unborn describes the numbers that inodes may get in the future.
type Unborn struct {
	next     ids.Inode
	reserved []reservation // sorted
}

type reservation struct {
	numbers
	by ids.Session
}

// Unborn returns the numbers that are not used yet.
func (v View) Unborn() (u *Unborn, err error) {
	defer kv.Catch(&err)
	u = &Unborn{next: v.s.counters().Next}
	for _, s := range v.s.sessions() {
		rec, _ := v.s.session(s.ID)
		var a atomicState
		v.s.Load(v.s.Key(tagAtomic, uint64(s.ID)), &a)
		for _, n := range slices.Concat(rec.Numbers, a.Numbers) {
			u.reserved = append(u.reserved, reservation{n, s.ID})
		}
	}
	slices.SortFunc(u.reserved, func(a, b reservation) int { return cmp.Compare(a.First, b.First) })
	return u, nil
}

// Find reports whether an inode may still get a number, and which session has reserved it, if any.
func (u *Unborn) Find(ino ids.Inode) (by ids.Session, unborn bool) {
	i, _ := slices.BinarySearchFunc(u.reserved, ino, func(r reservation, ino ids.Inode) int { return cmp.Compare(r.End-1, ino) })
	if i < len(u.reserved) && u.reserved[i].First <= ino {
		return u.reserved[i].by, true
	}
	return 0, ino >= u.next
}
