package userfs

import (
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

var (
	errDenied       = errs.Unauthorized.Err() // EACCES
	errNotPermitted = errs.Permission.Err()   // EPERM
)

// checking reports whether the kernel's checks must be made up for.
func (c *call) checking() bool { return c.unchecked && c.err == nil }

// check records the verdict of one of meta.User's rules, unless the call has failed already.
func (c *call) check(err error) {
	if c.err == nil {
		c.err = err
	}
}

// require refuses the call with EPERM unless ok.
func (c *call) require(ok bool) {
	if !ok {
		c.check(errNotPermitted)
	}
}

// own is the request of the layer's own questions.
func (c *call) own() vfs.Request { return vfs.Request{Uid: c.who.UID, Gid: c.who.GID, InProcess: true} }

func (c *call) attr(ino ids.Inode) meta.Attr {
	var e vfs.Entry
	if c.err == nil {
		e, c.err = c.Tree.GetAttr(c.ctx, c.own(), ino)
		c.Tree.Replied(vfs.OpOther, ino)
	}
	return e.Attr
}

// child returns what a name leads to. An absent name is left for the operation to report.
func (c *call) child(dir ids.Inode, name string) (a meta.Attr, found bool) {
	if c.err != nil {
		return a, false
	}
	e, err := c.Tree.Lookup(c.ctx, c.own(), dir, name)
	if err != nil {
		c.Tree.Replied(vfs.OpOther, 0)
		if !errs.Has(err, errs.NotFound) {
			c.err = err
		}
		return a, false
	}
	c.Tree.Replied(vfs.OpOther, e.Attr.Ino)
	c.Tree.Forget(e.Attr.Ino, 1)
	return e.Attr, true
}

// may checks a file's mode and ACL for all bits of want, and returns the attributes if it had to.
func (c *call) may(ino ids.Inode, want uint32) (a meta.Attr) {
	if !c.checking() {
		return a
	}
	var list []byte
	if a = c.attr(ino); c.err == nil && !c.who.Owns(&a) {
		if list, c.err = c.Tree.GetXattr(c.ctx, c.own(), ino, meta.AccessList); errs.Has(c.err, errs.NoData) {
			c.err = nil
		}
	}
	if c.err == nil && !c.who.Permits(&a, list, want) {
		c.err = errDenied
	}
	return a
}

func (c *call) mayOpen(ino ids.Inode, flags uint32) {
	want := [...]uint32{meta.MayRead, meta.MayWrite, meta.MayRead | meta.MayWrite, meta.MayRead | meta.MayWrite}[flags&syscall.O_ACCMODE]
	if flags&syscall.O_TRUNC != 0 {
		want |= meta.MayWrite
	}
	if flags&vfs.OpenExec != 0 {
		want = meta.MayExec
	}
	c.may(ino, want)
}

// mayDelete checks that the user may remove or replace a name.
func (c *call) mayDelete(dir ids.Inode, name string) {
	if d := c.may(dir, meta.MayWrite|meta.MayExec); d.Mode&syscall.S_ISVTX != 0 { // otherwise the lookup is needless
		if a, found := c.child(dir, name); found {
			c.check(c.who.CheckSticky(&d, &a))
		}
	}
}

// mayReparent checks that the user may change ".." if the name leads to a directory.
func (c *call) mayReparent(dir ids.Inode, name string) {
	if !c.checking() {
		return
	}
	if a, found := c.child(dir, name); found && isDir(a) {
		c.may(a.Ino, meta.MayWrite)
	}
}

// mayLink applies the rule of the kernel's protected_hardlinks.
func (c *call) mayLink(ino ids.Inode) {
	if !c.checking() {
		return
	}
	a := c.attr(ino)
	want, err := c.who.LinkNeeds(&a)
	if c.check(err); want != 0 {
		if c.may(ino, want); c.err == errDenied {
			c.err = errNotPermitted
		}
	}
}

// maySetAttr checks a change of attributes, and corrects its set-group-ID bit.
func (c *call) maySetAttr(ino ids.Inode, handle uint64, s *vfs.SetAttr) {
	if !c.unchecked && s.Mask&(meta.SetMode|meta.SetGid) == 0 {
		return
	}
	a := c.attr(ino)
	owns := c.who.Owns(&a)
	c.check(c.who.CheckChown(&a, s.Mask, s.Uid, s.Gid))
	if s.Mask&meta.SetMode != 0 {
		c.require((owns || !c.unchecked) && ino != ids.RootInode) // the root's mode is not shown as it is
		switch {
		case !c.who.KeepsSetgid(a.Gid):
			s.Mode &^= syscall.S_ISGID
		case !c.unchecked && isDir(a) && !slices.Contains(c.localGroups, a.Gid): // the kernel has cleared it unasked
			s.Mode |= a.Mode & syscall.S_ISGID
		}
	}
	switch {
	case s.Mask&meta.SetSize != 0:
		if s.Mask |= meta.KillPriv; handle == 0 {
			c.may(ino, meta.MayWrite)
		}
	case s.Mask&(meta.SetAtime|meta.SetMtime) != 0 && !owns:
		c.may(ino, meta.MayWrite)
	}
}

// mayChangeXattr checks that the user may set or remove an extended attribute.
func (c *call) mayChangeXattr(ino ids.Inode, name string) {
	switch {
	case meta.IsList(name) && ino == ids.RootInode:
		c.check(errNotPermitted)
	case !c.checking():
	case meta.IsList(name):
		c.require(c.who.Owns(new(c.attr(ino))))
	case strings.HasPrefix(name, meta.UserXattrs):
		c.check(c.who.CheckUserXattr(new(c.attr(ino))))
		c.may(ino, meta.MayWrite)
	}
}

func isDir(a meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFDIR }
