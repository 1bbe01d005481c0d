package sharefs

import (
	"context"
	"encoding/binary"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// CopyAccess gives the upload the permission bits and the ACL of another file, which may be in a snapshot, and its
// owner and group as far as the user may set them. If the group differs, the rights of the group and of
// others are reduced so that nobody gains any.
func (u *Upload) CopyAccess(ctx context.Context, from ID) error {
	v := u.view
	like, err := v.Stat(ctx, from)
	if err == nil {
		err = needRegular(like)
	}
	if err != nil {
		return err
	}
	acl, err := v.getXattr(ctx, from, meta.AccessList)
	if err != nil && !errs.Has(err, errs.NoData) {
		return err
	}
	own, err := u.Stat(ctx)
	if err != nil {
		return err
	}
	s := vfs.SetAttr{Mask: meta.SetMode, Mode: like.Mode & 0o777, Uid: like.Uid, Gid: like.Gid}
	if v.who.Owns(&like.Attr) {
		s.Mask |= meta.SetUid
	}
	if v.who.KeepsSetgid(like.Gid) || own.Gid == like.Gid {
		s.Mask |= meta.SetGid
	} else {
		s.Mode, acl = forOtherGroup(s.Mode, acl)
	}
	return u.change(func() error {
		if acl != nil {
			err = v.files.SetXattr(ctx, u.file.Ino(), meta.AccessList, acl, false)
		} else {
			err = v.files.RemoveXattr(ctx, u.file.Ino(), meta.AccessList) // it may have inherited one
		}
		if err != nil && !errs.Has(err, errs.NoData) {
			return err
		}
		return u.file.SetAttr(ctx, s)
	})
}

// The kernel's form of an ACL.
const (
	aclHead       = 4 // bytes before the entries
	aclEntry      = 8 // bytes of tag, rights and ID
	aclRights     = 2 // the offset of an entry's rights
	aclOwnGroup   = 4 // the tag of the file's group
	aclNamedGroup = 8 // the tag of any other
)

// forOtherGroup returns the permission bits and the ACL, if any, for a copy of a file in another group. Members of
// the old group may now count as others, and anybody may be a member of the new one. With an ACL the mode's group
// bits are the mask, which stays so that the named users and groups keep their rights.
func forOtherGroup(mode uint32, acl []byte) (uint32, []byte) {
	both := mode & (mode >> 3) & syscall.S_IRWXO
	if acl == nil {
		return mode&syscall.S_IRWXU | both<<3 | both, nil
	}
	acl = slices.Clone(acl)
	var own []byte // the volume accepts no ACL without this entry
	least := byte(both)
	for e := range slices.Chunk(acl[aclHead:], aclEntry) {
		switch binary.LittleEndian.Uint16(e) {
		case aclOwnGroup:
			own = e
		case aclNamedGroup:
			least &= e[aclRights]
		}
	}
	other := both & uint32(own[aclRights])
	own[aclRights] &= least
	return mode&^syscall.S_IRWXO | other, acl
}
