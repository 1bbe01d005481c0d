package inproc

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, ino ids.Inode, s vfs.SetAttr) error {
	return t.setAttr(ctx, ino, 0, s)
}

func (t *Tree) setAttr(ctx context.Context, ino ids.Inode, handle uint64, s vfs.SetAttr) error {
	if s.Mask&meta.SetSize != 0 { // a dirty page of a mapping must not extend the file again
		if err := t.collectPages(ctx, ino, int64(min(s.Size, meta.MaxFile)), 0); err != nil {
			return err
		}
	}
	_, err := t.backend.SetAttr(ctx, t.caller, ino, handle, s)
	t.backend.Replied(vfs.OpOther, ino)
	if err != nil {
		return err
	}
	if s.Mask&meta.SetSize != 0 {
		return t.forget(ino, 0, 0)
	}
	return t.forget(ino, noPages, 0)
}

// AttrChanged makes the kernel forget an inode's attributes, for callers that have changed them without this Tree.
func (t *Tree) AttrChanged(ino ids.Inode) error { return t.forget(ino, noPages, 0) }

// StatFS returns the capacity of an inode's volume.
func (t *Tree) StatFS(ctx context.Context, ino ids.Inode) (vfs.StatFS, error) {
	return t.backend.StatFS(ctx, t.caller, ino)
}

// GetXattr returns an extended attribute, which the caller does not change. Class NoData: there is none.
func (t *Tree) GetXattr(ctx context.Context, ino ids.Inode, name string) ([]byte, error) {
	return t.backend.GetXattr(ctx, t.caller, ino, name)
}

// ListXattr returns the names of all extended attributes, which the caller does not change.
func (t *Tree) ListXattr(ctx context.Context, ino ids.Inode) ([]string, error) {
	return t.backend.ListXattr(ctx, t.caller, ino)
}

// SetXattr sets an extended attribute. With onlyNew one that is there is class Exists.
func (t *Tree) SetXattr(ctx context.Context, ino ids.Inode, name string, value []byte, onlyNew bool) error {
	var flags uint32
	if onlyNew {
		flags = vfs.XattrCreate
	}
	return t.setXattr(ctx, ino, name, value, flags)
}

// ReplaceXattr changes an extended attribute, or returns class NoData.
func (t *Tree) ReplaceXattr(ctx context.Context, ino ids.Inode, name string, value []byte) error {
	return t.setXattr(ctx, ino, name, value, vfs.XattrReplace)
}

func (t *Tree) setXattr(ctx context.Context, ino ids.Inode, name string, value []byte, flags uint32) error {
	if err := t.backend.SetXattr(ctx, t.caller, ino, name, value, flags); err != nil {
		return err
	}
	return t.forget(ino, noPages, 0)
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, ino ids.Inode, name string) error {
	if err := t.backend.RemoveXattr(ctx, t.caller, ino, name); err != nil {
		return err
	}
	return t.forget(ino, noPages, 0)
}
