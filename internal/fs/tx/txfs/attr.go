package txfs

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const setID = syscall.S_ISUID | syscall.S_ISGID

// GetAttr returns attributes. The inode's lookup has put them into the read set.
func (v *View) GetAttr(_ context.Context, _ vfs.Request, ino ids.Inode) (e vfs.Entry, err error) {
	err = v.do(ino, func(vol *volume) error {
		a, err := vol.draft.GetAttr(ino)
		e = v.entry(a)
		return err
	})
	return e, err
}

// SetAttr changes attributes.
func (v *View) SetAttr(_ context.Context, req vfs.Request, ino ids.Inode, _ uint64, s vfs.SetAttr) (e vfs.Entry, err error) {
	err = v.do(ino, func(vol *volume) error {
		a, err := vol.setAttr(req, ino, s)
		e = v.entry(a)
		return err
	})
	return e, err
}

func (vol *volume) setAttr(req vfs.Request, ino ids.Inode, s vfs.SetAttr) (a meta.Attr, err error) {
	if s.Mask&(meta.SetSize|meta.SetUid|meta.SetGid|meta.KillPriv) != 0 {
		_, err = vol.dropPrivileges(req, ino, s.Mask&meta.KillPriv != 0)
	}
	if err == nil && s.Mask&meta.SetSize != 0 {
		err = vol.view.endRun(ino)
	}
	if err != nil {
		return a, err
	}
	return vol.apply(meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: s.Mask &^ meta.KillPriv, Mode: s.Mode, Uid: s.Uid, Gid: s.Gid,
		Size: s.Size, Atime: s.Atime, Mtime: s.Mtime})
}

// dropPrivileges removes a file's capabilities, and with bits its set-ID bits, before its content or owner changes.
func (vol *volume) dropPrivileges(req vfs.Request, ino ids.Inode, bits bool) (meta.Attr, error) {
	a, _, caps, err := vol.draft.Look(ino)
	if err != nil || isDir(&a) {
		return a, err
	}
	if caps {
		if a, err = vol.apply(meta.Op{Kind: meta.OpRemoveXattr, Ino: ino, Name: meta.Capabilities}); err != nil {
			return a, err
		}
	}
	mode := meta.ModeAfterWrite(a.Mode, a.Gid, req.KeepsSetgid)
	if !bits || mode == a.Mode {
		return a, nil
	}
	return vol.apply(meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: meta.SetMode, Mode: mode})
}

// onXattr is do for an extended attribute. The ACLs are in the read set already.
func (v *View) onXattr(ino ids.Inode, name string, f func(*volume) error) error {
	if meta.Private(name) {
		return errs.NoData.Err()
	}
	return v.do(ino, func(vol *volume) error {
		if !meta.IsList(name) {
			vol.depend(ino, read)
		}
		return f(vol)
	})
}

// GetXattr returns an extended attribute.
func (v *View) GetXattr(_ context.Context, _ vfs.Request, ino ids.Inode, name string) (value []byte, err error) {
	err = v.onXattr(ino, name, func(vol *volume) (err error) { value, err = vol.draft.GetXattr(ino, name); return err })
	return value, err
}

// ListXattr returns the names of the extended attributes.
func (v *View) ListXattr(_ context.Context, _ vfs.Request, ino ids.Inode) (names []string, err error) {
	err = v.onXattr(ino, "", func(vol *volume) (err error) { names, err = vol.draft.ListXattr(ino); return err })
	return slices.DeleteFunc(names, meta.Private), err
}

// SetXattr sets an extended attribute.
func (v *View) SetXattr(_ context.Context, _ vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if meta.Private(name) {
		return errs.Permission.Err()
	}
	op := meta.Op{Kind: meta.OpSetXattr, Ino: ino, Name: name, Value: value, Flags: flags &^ vfs.XattrKillSetgid}
	if flags&vfs.XattrKillSetgid != 0 {
		op.Mask = meta.KillPriv
	}
	return v.changeXattr(op)
}

// RemoveXattr removes an extended attribute.
func (v *View) RemoveXattr(_ context.Context, _ vfs.Request, ino ids.Inode, name string) error {
	return v.changeXattr(meta.Op{Kind: meta.OpRemoveXattr, Ino: ino, Name: name})
}

func (v *View) changeXattr(op meta.Op) error {
	return v.onXattr(op.Ino, op.Name, func(vol *volume) error { _, err := vol.apply(op); return err })
}
