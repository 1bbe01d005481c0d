package sessionfs

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// GetAttr returns the file's attributes with the size and modification time of the view's version.
func (t *Tree) GetAttr(ctx context.Context, req vfs.Request, id ids.Inode) (vfs.Entry, error) {
	ino, v := t.resolve(id)
	e, err := t.Tree.GetAttr(ctx, req, ino)
	if err == nil && v != nil {
		t.present(ctx, v, &e.Attr)
	}
	return e, err
}

// SetAttr applies the size and modification time to the view's draft, if any, and the rest to the file.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, id ids.Inode, fh uint64, s vfs.SetAttr) (e vfs.Entry, err error) {
	ino, v := t.resolve(id)
	defer t.changed(ino, id)
	if v == nil {
		return t.Tree.SetAttr(ctx, req, ino, fh, s)
	}
	if _, d := t.binding(v); d != nil {
		if s.Mask&meta.SetSize != 0 && s.Mask&meta.KillPriv != 0 {
			if a, err := t.stat(ctx, ino); err == nil && a.Mode&setID == 0 {
				s.Mask &^= meta.KillPriv // the file itself need not change
			}
		}
		if s.Mask, err = t.setDraftAttr(req, d, fh, s); err != nil {
			return e, err
		}
	}
	if s.Mask == 0 {
		e.Attr, err = t.stat(ctx, ino)
	} else {
		e, err = t.Tree.SetAttr(ctx, req, ino, fh, s)
	}
	if err == nil {
		t.present(ctx, v, &e.Attr)
	}
	return e, err
}

// clearSetID does for O_TRUNC what SetAttr does for ftruncate: the bits go at once, not when the draft is published.
func (t *Tree) clearSetID(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64) error {
	a, err := t.stat(ctx, ino)
	if err != nil || a.Mode&setID == 0 {
		return err
	}
	defer t.changed(ino, 0)
	_, err = t.Tree.SetAttr(ctx, req, ino, fh, vfs.SetAttr{Mask: meta.KillPriv})
	return err
}

// setDraftAttr returns the part of the mask that remains for the tree below.
func (t *Tree) setDraftAttr(req vfs.Request, d *draft, fh uint64, s vfs.SetAttr) (mask uint32, err error) {
	switch {
	case s.Mask&meta.SetSize != 0: // the kernel writes no pages back meanwhile
	case s.Mask&meta.SetMode != 0 && s.Mode&setID != 0: // the privilege is meant for the new content
		err = t.publishAll(req, d, fh)
	case s.Mask&meta.SetMtime != 0:
		err = t.collectPages(req, d)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil || d.over {
		return s.Mask, err
	}
	if s.Mask&meta.SetSize != 0 {
		if err := t.resize(req, d, fh, s.Size); err != nil {
			return 0, err
		}
		s.Mask &^= meta.SetSize
	}
	if s.Mask&meta.SetMtime != 0 && d.copy.Unpublished() {
		d.slot[draftMtime].Store(uint64(s.Mtime))
		d.slot[draftFlags].Or(flagTimed)
		s.Mask &^= meta.SetMtime
	}
	return s.Mask, nil
}

// StatFS passes through.
func (t *Tree) StatFS(ctx context.Context, req vfs.Request, id ids.Inode) (vfs.StatFS, error) {
	return t.Tree.StatFS(ctx, req, t.inode(id))
}

// GetXattr hides a file's capabilities from its older versions.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, id ids.Inode, name string) ([]byte, error) {
	ino, v := t.resolve(id)
	value, err := t.Tree.GetXattr(ctx, req, ino, name)
	if err != nil || v == nil || name != meta.Capabilities {
		return value, err
	}
	a, err := t.stat(ctx, ino)
	if err == nil && !t.upToDate(ctx, v, &a) {
		return nil, errs.NoData.Err()
	}
	return value, err
}

// SetXattr publishes the view's draft before it grants capabilities, which are meant for the new content.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, id ids.Inode, name string, value []byte, flags uint32) error {
	ino, v := t.resolve(id)
	if _, d := t.binding(v); d != nil && name == meta.Capabilities {
		if err := t.publishAll(req, d, 0); err != nil {
			return err
		}
	}
	defer t.changed(ino, id)
	return t.Tree.SetXattr(ctx, req, ino, name, value, flags)
}

// ListXattr passes through.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, id ids.Inode) ([]string, error) {
	return t.Tree.ListXattr(ctx, req, t.inode(id))
}

// RemoveXattr passes through.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, id ids.Inode, name string) error {
	ino := t.inode(id)
	defer t.changed(ino, id)
	return t.Tree.RemoveXattr(ctx, req, ino, name)
}
