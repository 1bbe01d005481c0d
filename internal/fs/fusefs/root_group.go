package fusefs

import (
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Recent kernels never cache the ACL of a FUSE mount's root, and ask for it in every path walk by a user other than its
// owner. They skip the ACL if the mode has no group bits. With a group that has no members, that grants everybody the
// same as before.

// NewRootAttr returns the change that gives a new cluster's root directory the permissions of 0755 without group bits.
func NewRootAttr() vfs.SetAttr {
	return vfs.SetAttr{Mask: meta.SetMode | meta.SetGid, Mode: 0o705, Gid: idmap.EmptyGroup}
}

// keepGroupAccess extends a change of the root's group, so that the members of its first real group keep the access that
// they had as others. Otherwise chgrp would lock them out of the whole file system.
func (w *worker) keepGroupAccess(s *vfs.SetAttr) error {
	if s.Mask&(meta.SetGid|meta.SetMode) != meta.SetGid || s.Gid == idmap.EmptyGroup {
		return nil
	}
	tree, req := w.m.cfg.Tree, vfs.Request{InProcess: true}
	e, err := tree.GetAttr(w.req, req, ids.RootInode)
	if tree.Replied(vfs.OpOther, ids.RootInode); err != nil || e.Attr.Gid != idmap.EmptyGroup {
		return err
	}
	if _, err := tree.GetXattr(w.req, req, ids.RootInode, meta.AccessList); !errs.Has(err, errs.NoData) {
		return err // with an ACL the group bits are its mask, which must not widen
	}
	mode := e.Attr.Mode & 0o7777
	s.Mask, s.Mode = s.Mask&^meta.KillPriv|meta.SetMode, mode|mode&0o7<<3
	return nil
}
