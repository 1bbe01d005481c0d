package meta

import (
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// View reads the metadata of a volume. It is as current, as consistent and as
// safe for concurrent use as its reader; a snapshot gives one moment. Errors are
// of class NotFound and the like, or Corrupt and IO when the state cannot be
// read.
type View struct{ s store }

// NewView returns a view of space through r, which the caller closes.
func NewView(r pebble.Reader, space Space) View {
	return View{newStore(r, nil, space)}
}

func (r refusal) err(op string) error { return errs.E(r.class, op, "", "%s", r.why) }

func gone(op string, ino ids.Inode) error {
	return errs.E(errs.NotFound, op, "", "inode %d is gone", ino)
}

// GetAttr returns the attributes of ino.
func (v View) GetAttr(ino ids.Inode) (Attr, error) {
	a, _, _, err := v.Look(ino)
	return a, err
}

// Capabilities is the extended attribute with a program's capabilities. Who changes
// a file's content or owner takes it away.
const Capabilities = "security.capability"

// Look returns the attributes of ino; bare: it has no extended ones; caps: it has
// Capabilities.
func (v View) Look(ino ids.Inode) (a Attr, bare, caps bool, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(ino)
	if !ok {
		return Attr{}, false, false, gone("getattr", ino)
	}
	if n.Xattrs > 0 {
		_, caps = v.s.Get(v.s.named(tagXattr, ino, Capabilities))
	}
	return n.Attr, n.Xattrs == 0, caps, nil
}

// Lookup returns the attributes of what name leads to in parent. "." and ".."
// are names here.
func (v View) Lookup(parent ids.Inode, name string) (a Attr, err error) {
	defer kv.Catch(&err)
	p, ok := v.s.inode(parent)
	switch {
	case !ok:
		return Attr{}, gone("lookup", parent)
	case !isDir(p.Attr.Mode):
		return Attr{}, errs.E(errs.NotDir, "lookup", name, "inode %d is not a directory", parent)
	case name == ".":
		return p.Attr, nil
	case name == "..":
		return v.GetAttr(p.Attr.Parent)
	}
	if r := checkName(name); r.refused() {
		return Attr{}, r.err("lookup")
	}
	ino, _ := v.s.entry(parent, name)
	if ino == 0 {
		return Attr{}, errs.E(errs.NotFound, "lookup", name, "no such name in directory %d", parent)
	}
	n, ok := v.s.inode(ino)
	if !ok {
		stateName.Fail(errs.Corrupt, v.s.Key(tagInode, uint64(ino)), errNamed)
	}
	return n.Attr, nil
}

// ReadDir returns up to limit entries of dir (at most MaxListing) whose names
// come after the name after, sorted by name. Fewer than limit means the end.
func (v View) ReadDir(dir ids.Inode, after string, limit int) (ents []Dirent, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(dir)
	switch {
	case !ok:
		return nil, gone("readdir", dir)
	case !isDir(n.Attr.Mode):
		return nil, errs.E(errs.NotDir, "readdir", "", "inode %d is not a directory", dir)
	}
	limit = min(limit, MaxListing)
	if limit <= 0 {
		return nil, nil
	}
	lo := v.s.named(tagEntry, dir, after)
	if after != "" {
		lo = append(lo, 0)
	}
	v.s.Scan(lo, v.s.Key(tagEntry, uint64(dir)+1), func(k, val []byte) bool {
		ino, mode := decodeEntry(k, val)
		ents = append(ents, Dirent{Name: string(k[8:]), Ino: ino, Mode: mode})
		return len(ents) < limit
	})
	return ents, nil
}

// Extents returns up to limit extents of ino that reach beyond off, in order;
// holes are what lies between them. It stops when they carry size bytes
// themselves. Unless more, that is all. The next page begins at the last one's End.
func (v View) Extents(ino ids.Inode, off uint64, limit, size int) (out []Extent, more bool, err error) {
	err = v.WalkExtents(ino, off, func(e Extent) bool {
		out, size = append(out, e), size-len(e.Data)
		more = len(out) >= limit || size <= 0
		return !more
	})
	return out, more, err
}

// WalkExtents calls yield with the extents of ino that reach beyond off, in order, until it returns false.
func (v View) WalkExtents(ino ids.Inode, off uint64, yield func(Extent) bool) (err error) {
	defer kv.Catch(&err)
	if off >= MaxFile {
		return nil
	}
	if v.s.Overlay != nil { // it may keep something of inodes that it does not have
		if _, ok := v.s.inode(ino); !ok {
			return nil
		}
	}
	it := v.s.extentsFrom(ino, off, MaxFile)
	defer it.close()
	for e, ok := it.next(); ok && yield(e); e, ok = it.next() {
	}
	return nil
}

// Readlink returns the target of a symbolic link.
func (v View) Readlink(ino ids.Inode) (target string, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(ino)
	switch {
	case !ok:
		return "", gone("readlink", ino)
	case n.Attr.Mode&sIFMT != sIFLNK:
		return "", errs.E(errs.Invalid, "readlink", "", "inode %d is not a symbolic link", ino)
	}
	return n.Target, nil
}

// GetXattr returns the value of an extended attribute; without it class NoData.
func (v View) GetXattr(ino ids.Inode, name string) (value []byte, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(ino)
	if !ok {
		return nil, gone("getxattr", ino)
	}
	if r := checkXattrName(name); r.refused() {
		return nil, r.err("getxattr")
	}
	value, ok = v.s.Get(v.s.named(tagXattr, ino, name))
	if name == AccessList && ok { // who copies it must not get the rights that the mode has taken since
		value = ListWithMode(value, n.Attr.Mode)
	}
	if !ok {
		return nil, errs.E(errs.NoData, "getxattr", name, "inode %d has no such attribute", ino)
	}
	return value, nil
}

// ListXattr returns the names of ino's extended attributes, sorted.
func (v View) ListXattr(ino ids.Inode) (names []string, err error) {
	defer kv.Catch(&err)
	n, ok := v.s.inode(ino)
	if !ok {
		return nil, gone("listxattr", ino)
	}
	if n.Xattrs == 0 {
		return nil, nil
	}
	lo := v.s.Key(tagXattr, uint64(ino))
	v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		names = append(names, string(k[8:]))
		return true
	})
	return names, nil
}

// GetLock returns a lock that is in the way of l, whose Session or Domain must be set; l
// with type F_UNLCK when none is.
func (v View) GetLock(ino ids.Inode, l Lock) (held Lock, err error) {
	defer kv.Catch(&err)
	if r := checkLock(&l); r.refused() {
		return Lock{}, r.err("getlock")
	}
	if l.Type != unix.F_UNLCK {
		if c := conflict(v.s.locks(ino), &l); c != nil {
			return *c, nil
		}
	}
	l.Type = unix.F_UNLCK
	return l, nil
}

// Locks returns all locks of ino, sorted by kind, session, domain, owner and start.
func (v View) Locks(ino ids.Inode) (locks []Lock, err error) {
	defer kv.Catch(&err)
	return v.s.locks(ino), nil
}

// Sessions returns the open sessions, the oldest first.
func (v View) Sessions() (out []SessionInfo, err error) {
	defer kv.Catch(&err)
	return v.s.sessions(), nil
}

// Reach returns where one session's leases can be, as its leader has said last, and
// the next inode number: nobody holds anything from there on.
func (v View) Reach() (r Reach, next ids.Inode, err error) {
	defer kv.Catch(&err)
	v.s.Load(v.s.Key(tagReach), &r)
	return r, v.s.counters().Next, nil
}

// Keeps reports whether session id has locks or keeps orphans.
func (v View) Keeps(id ids.Session) (any bool, err error) {
	defer kv.Catch(&err)
	for _, tag := range []byte{tagKept, tagLocked} {
		lo := v.s.Key(tag, uint64(id))
		v.s.Scan(lo, kv.After(lo), func(_, _ []byte) bool { any = true; return false })
	}
	return any, nil
}

// Orphans returns the inodes without a name that session id keeps, sorted.
func (v View) Orphans(id ids.Session) (inos []ids.Inode, err error) {
	defer kv.Catch(&err)
	t := txn{store: v.s}
	return t.inodesOf(tagKept, uint64(id)), nil
}

// Usage counts what a volume holds.
type Usage struct {
	Inodes uint64 `cbor:"1,keyasint"` // the root and orphans included
	Bytes  uint64 `cbor:"2,keyasint"` // covered by extents

	Retired bool `cbor:"3,keyasint,omitempty"` // it takes no new files any more

	Collections uint64 `cbor:"4,keyasint,omitempty"` // number of the last one: see Command.Collect
	Relocations uint64 `cbor:"5,keyasint,omitempty"` // grows whenever extents may have moved to other blocks

	Overhead uint64 `cbor:"6,keyasint,omitempty"` // of all inodes; a snapshot has none
}

// Charged returns the bytes that count against the volume's quota.
func (u Usage) Charged() uint64 { return u.Bytes + u.Overhead }

// Stat returns the exact usage at the reader's moment.
func (v View) Stat() (u Usage, err error) {
	defer kv.Catch(&err)
	if p := v.s.then(); p != nil {
		p.check()
		return Usage{Inodes: p.Inodes, Bytes: p.Bytes}, nil
	}
	c := v.s.counters()
	return Usage{Inodes: c.Inodes, Bytes: c.Bytes, Retired: c.Retired, Collections: c.Collections, Relocations: c.Relocations, Overhead: c.Overhead}, nil
}

// WalkBlocks calls fn for the block of every extent of the volume and of all its
// snapshots, those being dropped included, until it returns false. A block comes once
// for each extent that names it; need is how many of its bytes that extent relies on:
// it is at least so long. The view's reader has to give one moment: while a snapshot is
// dropped, what names a block moves. The blocks of unfinished transactions come first.
func (v View) WalkBlocks(fn func(name ids.BlockName, need uint32) bool) error {
	if more, err := v.s.walkPins(fn); err != nil || !more {
		return err
	}
	return v.walkExtents(func(_ ids.Inode, e *Extent) bool { return fn(*e.Block, e.From+e.Len) })
}

// walkExtents is WalkBlocks with the extents themselves and their files, and without transactions.
func (v View) walkExtents(fn func(ino ids.Inode, e *Extent) bool) (err error) {
	defer kv.Catch(&err)
	v.s.Overlay = nil
	more := true
	tell := func(k, val []byte) bool {
		var e Extent
		v.s.Decode(k, val, &e)
		more = e.Block == nil || fn(inoOf(k), &e)
		return more
	}
	lo := v.s.Key(tagExtent)
	v.s.Scan(lo, kv.After(lo), tell)
	for _, s := range v.s.snapshots() {
		if !more {
			break
		}
		past := v.s.kept(s.id, lo)
		v.s.Scan(past, kv.After(past), func(k, val []byte) bool {
			old, there := pastValue(val)
			return !there || tell(k[9:], old) // behind the snapshot's number and the tag
		})
	}
	return nil
}

// CheckName reports whether name can name a file: class Invalid or TooLong.
func CheckName(name string) error {
	if r := checkName(name); r.refused() {
		return errs.E(r.class, "name", "", "%s", strings.ToLower(r.why))
	}
	return nil
}
