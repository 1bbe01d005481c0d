package meta

import (
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Bits of Attr.Mode that decide something here.
const (
	sIFMT  = unix.S_IFMT
	sIFDIR = unix.S_IFDIR
	sIFREG = unix.S_IFREG
	sIFLNK = unix.S_IFLNK
	sISUID = unix.S_ISUID
	sISGID = unix.S_ISGID
	sIXGRP = unix.S_IXGRP
)

func isDir(mode uint32) bool { return mode&sIFMT == sIFDIR }

// checkName judges a name's form.
func checkName(name string) refusal {
	switch {
	case len(name) > MaxName:
		return no(errs.TooLong, "name of %d bytes, limit %d", len(name), MaxName)
	case name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00"):
		return no(errs.Invalid, "%q cannot be a name", name)
	}
	return done
}

// tooManyLinks refuses what would exceed MaxLink. Its errno should be EMLINK.
func tooManyLinks(n *node) refusal {
	return no(errs.TooLarge, "inode %d has %d links already", n.Attr.Ino, n.Attr.Nlink)
}

// Changed notes a change at a time: whoever changes an inode does so, here or on a node
// that does it before the volume hears of it.
func (a *Attr) Changed(at int64) {
	a.Version++
	a.Ctime = max(a.Ctime+1, at)
}

// Made returns the attributes of what op creates in directory p, but for its number and for
// what it inherits of a default access list. Errors are those of the operation.
func (op *Op) Made(p *Attr) (Attr, error) {
	a, r := op.made(p)
	if r.refused() {
		return a, r.err("create")
	}
	return a, nil
}

func (op *Op) made(p *Attr) (a Attr, r refusal) {
	typ := op.Mode & sIFMT
	tmp := op.Flags&CreateTmpfile != 0
	switch {
	case op.Flags&^CreateTmpfile != 0:
		return a, no(errs.Invalid, "flags %#x", op.Flags)
	case tmp && (op.Name != "" || typ != sIFREG):
		return a, no(errs.Invalid, "a temporary file is a regular file without a name")
	case op.Target != "" && typ != sIFLNK:
		return a, no(errs.Invalid, "only a symbolic link has a target")
	case op.Volume != 0 && typ != sIFDIR || op.Volume > ids.MaxVolume:
		return a, no(errs.Invalid, "a mount entry of volume %d is a directory", op.Volume)
	}
	if !tmp {
		if r := checkName(op.Name); r.refused() {
			return a, r
		}
	}
	a = Attr{
		Mode: op.Mode & (sIFMT | 0o7777), Nlink: 1, Uid: op.Uid, Gid: op.Gid,
		Atime: op.Time, Mtime: op.Time, Ctime: op.Time, Btime: op.Time, Version: 1,
	}
	switch typ {
	case sIFREG, unix.S_IFIFO, unix.S_IFSOCK:
	case unix.S_IFCHR, unix.S_IFBLK:
		a.Rdev = op.Rdev
	case sIFLNK:
		switch {
		case op.Target == "":
			return a, no(errs.NotFound, "a symbolic link's target cannot be empty")
		case len(op.Target) > MaxTarget:
			return a, no(errs.TooLong, "target of %d bytes, limit %d", len(op.Target), MaxTarget)
		case strings.Contains(op.Target, "\x00"):
			return a, no(errs.Invalid, "target with a zero byte")
		}
		a.Mode, a.Size = sIFLNK|0o777, uint64(len(op.Target))
	case sIFDIR:
		if p.Nlink >= MaxLink {
			return a, no(errs.TooLarge, "inode %d has %d links already", p.Ino, p.Nlink)
		}
		a.Nlink, a.Parent, a.Volume = 2, op.Parent, op.Volume
	default:
		return a, no(errs.Invalid, "file type %#o", typ)
	}
	if p.Mode&sISGID != 0 {
		a.Gid = p.Gid
		if typ == sIFDIR {
			a.Mode |= sISGID
		}
	}
	return a, done
}

func (t *txn) create(op *Op) (ids.Inode, refusal) {
	p, r := t.dir(op.Parent)
	if r.refused() {
		return 0, r
	}
	a, r := op.made(&p.Attr)
	if r.refused() {
		return 0, r
	}
	tmp := op.Flags&CreateTmpfile != 0
	if !tmp {
		if ino, _ := t.entry(op.Parent, op.Name); ino != 0 {
			return 0, no(errs.Exists, "%q exists in directory %d", op.Name, op.Parent)
		}
	}
	if r := t.takesMore(op.Ino); r.refused() {
		return 0, r
	}
	c := t.counts()
	if a.Ino = op.Ino; a.Ino == 0 {
		a.Ino = c.Next
		c.Next++
	}
	c.Inodes++
	n := &node{inode: inode{Attr: a, Target: op.Target}}
	t.inherit(n, p, op.Umask)
	t.nodes[a.Ino] = n
	t.show(n)
	t.soil(n)
	if tmp {
		n.Attr.Nlink, n.Linkable = 0, true
		t.orphan(n, []ids.Session{t.session})
		return a.Ino, done
	}
	t.setEntry(op.Parent, op.Name, a.Ino, a.Mode)
	t.changeData(p)
	p.Attr.Size++
	if n.isDir() {
		p.Attr.Nlink++
	}
	return a.Ino, done
}

// takesMore refuses a new inode if the volume takes none, or if its number, unless that is 0,
// was not reserved for the session, or was used.
func (t *txn) takesMore(ino ids.Inode) refusal {
	switch c := t.counts(); {
	case c.Retired:
		return no(errs.NotFound, "the volume is being deleted")
	case ino != 0 && t.atomic != nil:
		return t.atomic.use(ino)
	case ino != 0:
		return t.use(ino)
	case c.Next.Volume() != t.volume:
		return no(errs.NoSpace, "the volume has given all its inode numbers out")
	}
	return done
}

// reserve is OpReserve. Numbers that are not used when the session ends are lost.
func (t *txn) reserve(op *Op) (ids.Inode, refusal) {
	if t.rules < 1 || op.Len == 0 || op.Len > MaxReserved {
		return 0, no(errs.Invalid, "%d numbers of inodes, limit %d", op.Len, MaxReserved)
	}
	c := t.counts()
	first, end := c.Next, c.Next+ids.Inode(op.Len)
	if (end - 1).Volume() != t.volume {
		return 0, no(errs.NoSpace, "the volume has given all its inode numbers out")
	}
	c.Next = end
	if op.Flags&ReserveAtomic != 0 && t.rules >= atomicRules {
		t.reserveAtomic(numbers{first, end})
		return first, done
	}
	t.own.Numbers, t.numbered = append(t.own.Numbers, numbers{first, end}), true
	return first, done
}

// use uses a number that is reserved for the session, and gives up those before it.
func (t *txn) use(ino ids.Inode) refusal {
	s := &t.own
	for i, n := range s.Numbers {
		if ino < n.First || ino >= n.End {
			continue
		}
		s.Numbers = s.Numbers[i:]
		if s.Numbers[0].First = ino + 1; ino+1 == n.End {
			s.Numbers = s.Numbers[1:]
		}
		t.numbered = true
		return done
	}
	return no(errs.Invalid, "the volume chooses the number of a new inode: %d is not reserved", ino)
}

func (t *txn) link(op *Op) (ids.Inode, refusal) {
	p, r := t.dir(op.Parent)
	if r.refused() {
		return 0, r
	}
	if r := checkName(op.Name); r.refused() {
		return 0, r
	}
	n := t.node(op.Ino)
	if n == nil || n.Attr.Nlink == 0 && !n.Linkable {
		return 0, no(errs.NotFound, "inode %d is gone", op.Ino)
	}
	if ino, _ := t.entry(op.Parent, op.Name); ino != 0 {
		return 0, no(errs.Exists, "%q exists in directory %d", op.Name, op.Parent)
	}
	if n.isDir() {
		return 0, no(errs.Permission, "a directory has one name only")
	}
	if n.Attr.Nlink >= MaxLink {
		return 0, tooManyLinks(n)
	}

	if n.Linkable {
		for _, id := range t.keepers(op.Ino) {
			t.delete(t.Key(tagKeeper, uint64(op.Ino), uint64(id)))
			t.delete(t.Key(tagKept, uint64(id), uint64(op.Ino)))
		}
		n.Linkable = false
	}
	t.change(n)
	n.Attr.Nlink++
	t.setEntry(op.Parent, op.Name, op.Ino, n.Attr.Mode)
	t.changeData(p)
	p.Attr.Size++
	return op.Ino, done
}

// child looks up a name that must lead to an inode, and to the presumed one.
func (t *txn) child(p *node, name string, presumed ids.Inode) (*node, refusal) {
	if r := checkName(name); r.refused() {
		return nil, r
	}
	ino, _ := t.entry(p.Attr.Ino, name)
	if ino == 0 {
		return nil, no(errs.NotFound, "no %q in directory %d", name, p.Attr.Ino)
	}
	if presumed != 0 && presumed != ino {
		return nil, no(errs.NameTooOld, "%q in directory %d is inode %d, not %d", name, p.Attr.Ino, ino, presumed)
	}
	return t.named(ino), done
}

// named returns the inode that an entry names.
func (t *txn) named(ino ids.Inode) *node {
	n := t.node(ino)
	if n == nil {
		stateName.Fail(errs.Corrupt, t.Key(tagInode, uint64(ino)), errNamed)
	}
	return n
}

var errNamed = errs.E(errs.Corrupt, "", "", "a directory names an inode that does not exist")

func (t *txn) unlink(op *Op, dir bool) (ids.Inode, refusal) {
	p, r := t.dir(op.Parent)
	if r.refused() {
		return 0, r
	}
	n, r := t.child(p, op.Name, op.Ino)
	switch {
	case r.refused():
		return 0, r
	case dir && !n.isDir():
		return 0, no(errs.NotDir, "%q is not a directory", op.Name)
	case !dir && n.isDir():
		return 0, no(errs.IsDir, "%q is a directory", op.Name)
	case dir && n.Attr.Size > 0:
		return 0, no(errs.NotEmpty, "%q has %d entries", op.Name, n.Attr.Size)
	case n.Attr.Volume != op.Volume:
		return 0, no(errs.Busy, "%q is a mount entry of volume %d", op.Name, n.Attr.Volume)
	}

	t.delete(t.store.named(tagEntry, op.Parent, op.Name))
	t.unname(n, op.Keep)
	t.changeData(p)
	p.Attr.Size--
	if dir {
		p.Attr.Nlink--
	}
	return n.Attr.Ino, done
}

// unname takes one name from n; the entry is the caller's business.
func (t *txn) unname(n *node, keep []ids.Session) {
	t.change(n)
	if n.isDir() {
		n.Attr.Nlink = 0
	} else {
		n.Attr.Nlink--
	}
	if n.Attr.Nlink == 0 {
		t.orphan(n, keep)
	}
}

// below reports whether directory dir is top or lies in it.
func (t *txn) below(dir, top ids.Inode) bool {
	for {
		if dir == top {
			return true
		}
		if t.work += stepWork; t.nodes[dir] == nil {
			t.work += recordWork
		}
		n := t.node(dir)
		if n == nil || n.Attr.Parent == dir {
			return false
		}
		dir = n.Attr.Parent
	}
}

func (t *txn) rename(op *Op) (ids.Inode, refusal) {
	from, r := t.dir(op.Parent)
	if r.refused() {
		return 0, r
	}
	to, r := t.dir(op.ToParent)
	if r.refused() {
		return 0, r
	}
	exchange, whiteout := op.Flags&RenameExchange != 0, op.Flags&RenameWhiteout != 0
	if op.Flags&^(RenameNoReplace|RenameExchange|RenameWhiteout) != 0 || exchange && op.Flags != RenameExchange || whiteout && t.rules < 1 {
		return 0, no(errs.Invalid, "flags %#x", op.Flags)
	}
	if r := checkName(op.ToName); r.refused() {
		return 0, r
	}
	n, r := t.child(from, op.Name, op.Ino)
	if r.refused() {
		return 0, r
	}
	var old *node // what stands at the destination
	oldIno, _ := t.entry(op.ToParent, op.ToName)
	if oldIno != 0 {
		old = t.named(oldIno)
	}
	switch {
	case old != nil && op.Flags&RenameNoReplace != 0:
		return 0, no(errs.Exists, "%q exists in directory %d", op.ToName, op.ToParent)
	case exchange && old == nil:
		return 0, no(errs.NotFound, "no %q in directory %d", op.ToName, op.ToParent)
	case (op.Ino != 0 || op.ToIno != 0) && oldIno != op.ToIno:
		return 0, no(errs.NameTooOld, "%q in directory %d is inode %d, not %d", op.ToName, op.ToParent, oldIno, op.ToIno)
	case old == n:
		t.show(n)
		return n.Attr.Ino, done // two names of one inode: nothing happens
	case n.isDir() && from != to && t.below(op.ToParent, n.Attr.Ino):
		return 0, no(errs.Loop, "directory %d cannot move below itself", n.Attr.Ino)
	case (n.isDir() || exchange && old.isDir()) && t.crossesImages(op.Parent, op.ToParent):
		return 0, no(errs.CrossVolume, "a directory cannot move into or out of %s", ImagesName)
	}
	if exchange {
		return t.exchange(op, n, old, from, to)
	}
	if old != nil {
		switch {
		case n.isDir() && !old.isDir():
			return 0, no(errs.NotDir, "%q is not a directory", op.ToName)
		case !n.isDir() && old.isDir():
			return 0, no(errs.IsDir, "%q is a directory", op.ToName)
		case old.isDir() && old.Attr.Size > 0:
			return 0, no(errs.NotEmpty, "%q has %d entries", op.ToName, old.Attr.Size)
		case old.Attr.Volume != 0:
			return 0, no(errs.Busy, "%q is a mount entry of volume %d", op.ToName, old.Attr.Volume)
		}
	} else if n.isDir() && from != to && to.Attr.Nlink >= MaxLink {
		return 0, tooManyLinks(to)
	}
	if whiteout {
		if r := t.takesMore(0); r.refused() {
			return 0, r
		}
	}

	t.change(n)
	t.changeData(from)
	t.changeData(to)
	t.delete(t.store.named(tagEntry, op.Parent, op.Name))
	t.setEntry(op.ToParent, op.ToName, n.Attr.Ino, n.Attr.Mode)
	from.Attr.Size--
	to.Attr.Size++
	if n.isDir() {
		from.Attr.Nlink--
		to.Attr.Nlink++
		n.Attr.Parent = op.ToParent
	}
	if old != nil {
		to.Attr.Size--
		if old.isDir() {
			to.Attr.Nlink--
		}
		t.unname(old, op.Keep)
	}
	if whiteout {
		if _, r := t.create(&Op{Parent: op.Parent, Name: op.Name, Mode: unix.S_IFCHR, Uid: op.Uid, Gid: op.Gid}); r.refused() {
			panic("a name that was just given up: " + r.why)
		}
	}
	return n.Attr.Ino, done
}

// exchange swaps two names; rename has checked everything but old's side.
func (t *txn) exchange(op *Op, n, old, from, to *node) (ids.Inode, refusal) {
	if from != to {
		switch {
		case old.isDir() && t.below(op.Parent, old.Attr.Ino):
			return 0, no(errs.Loop, "directory %d cannot move below itself", old.Attr.Ino)
		case n.isDir() && !old.isDir() && to.Attr.Nlink >= MaxLink:
			return 0, tooManyLinks(to)
		case old.isDir() && !n.isDir() && from.Attr.Nlink >= MaxLink:
			return 0, tooManyLinks(from)
		}
	}

	t.change(n)
	t.changeData(from)
	t.changeData(to)
	t.change(old)
	t.setEntry(op.Parent, op.Name, old.Attr.Ino, old.Attr.Mode)
	t.setEntry(op.ToParent, op.ToName, n.Attr.Ino, n.Attr.Mode)
	if n.isDir() {
		from.Attr.Nlink--
		to.Attr.Nlink++
		n.Attr.Parent = op.ToParent
	}
	if old.isDir() {
		to.Attr.Nlink--
		from.Attr.Nlink++
		old.Attr.Parent = op.Parent
	}
	return n.Attr.Ino, done
}
