package sharefs

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Masks of vfs.SetAttr.
const (
	setTimes = meta.SetAtime | meta.SetMtime                     // both times
	setOwner = meta.SetUid | meta.SetGid                         // owner and group
	settable = setTimes | setOwner | meta.SetMode | meta.SetSize // what a user can ask for
)

// SetAttr changes attributes by the rules of chmod, chown, truncate and utimensat, and returns the result. now has
// the bits meta.SetAtime and meta.SetMtime of times that are to be the present; write permission suffices for those.
func (v *View) SetAttr(ctx context.Context, id ID, s vfs.SetAttr, now uint32) (File, error) {
	f, err := v.Stat(ctx, id)
	now &= setTimes
	if s.Mask = s.Mask&settable | now; err != nil || s.Mask == 0 {
		return f, err
	}
	if err := v.beginChange(id); err != nil {
		return File{}, err
	}
	if err := v.maySetAttr(ctx, f, s, now); err != nil {
		return File{}, err
	}
	gid := f.Gid
	if s.Mask&meta.SetGid != 0 {
		gid = s.Gid
	}
	if !v.who.KeepsSetgid(gid) {
		s.Mode &^= syscall.S_ISGID
	}
	if s.Mask&setOwner != 0 || s.Mask&meta.SetSize != 0 && !v.isRoot() {
		s.Mask |= meta.KillPriv
	}
	t := clock.Cluster().UnixNano()
	if now&meta.SetAtime != 0 {
		s.Atime = t
	}
	if now&meta.SetMtime != 0 {
		s.Mtime = t
	}
	if err := v.files.SetAttr(ctx, f.ID.Inode, s); err != nil {
		return File{}, stale(err)
	}
	return v.get(ctx, f.ID)
}

// Touch sets a regular file's modification time to the caller's reading of the present, for which write permission
// suffices. It returns class Busy unless unchanged, which must not block, accepts the file at that very moment.
func (v *View) Touch(ctx context.Context, id ID, now int64, unchanged func(File) bool) (File, error) {
	f, err := v.Stat(ctx, id)
	if err == nil {
		err = cmp.Or(needRegular(f), v.beginChange(id), v.permits(ctx, f, meta.MayWrite))
	}
	if err != nil {
		return File{}, err
	}
	a, err := v.fs.service.cfg.Client.SetMtimeIf(ctx, f.ID.Inode, now, func(a meta.Attr) error {
		if !unchanged(liveFile(a)) {
			return errs.E(errs.Busy, "", "", "the file has changed meanwhile")
		}
		return nil
	})
	if err != nil {
		return File{}, stale(err)
	}
	return liveFile(a), v.files.AttrChanged(f.ID.Inode)
}

func (v *View) maySetAttr(ctx context.Context, f File, s vfs.SetAttr, now uint32) error {
	if s.Mask&meta.SetSize != 0 {
		if err := needRegular(f); err != nil {
			return err
		}
	}
	if s.Mask&meta.SetSize != 0 || now != 0 && !v.who.Owns(&f.Attr) {
		if err := v.permits(ctx, f, meta.MayWrite); err != nil {
			return err
		}
	}
	const noID = ^uint32(0) // chown's "unchanged"
	switch {
	case s.Mask&meta.SetUid != 0 && s.Uid == noID, s.Mask&meta.SetGid != 0 && s.Gid == noID:
		return errs.E(errs.Invalid, "", "", "%d is not a valid user or group", noID)
	case s.Mask&meta.SetMode != 0 && f.IsSymlink():
		return errs.E(errs.NotSupported, "", "", "a symbolic link has no mode")
	case s.Mask&^(meta.SetSize|now) != 0 && !v.who.Owns(&f.Attr):
		return meta.ErrNotOwner
	}
	return v.who.CheckChown(&f.Attr, s.Mask, s.Uid, s.Gid)
}

// userXattrs begins the names of the extended attributes that a View offers.
const userXattrs = "user."

func (v *View) checkXattrName(name string) error {
	switch {
	case !strings.HasPrefix(name, userXattrs):
		return errs.E(errs.NotSupported, "", "", "a share offers only extended attributes that begin with %q", userXattrs)
	case name == userXattrs || strings.Contains(name, "\x00"):
		return errs.E(errs.Invalid, "", "", "%q is not a valid attribute name", name)
	case len(name) > meta.MaxName:
		return errs.E(errs.Range, "", "", "an attribute name of %d bytes, limit %d", len(name), meta.MaxName)
	}
	return nil
}

// GetXattr returns an extended attribute, which the caller must not modify, or class NoData.
func (v *View) GetXattr(ctx context.Context, id ID, name string) ([]byte, error) {
	if err := v.checkXattrName(name); err != nil {
		return nil, err
	}
	f, err := v.Stat(ctx, id)
	if err != nil {
		return nil, err
	}
	if !f.IsRegular() && !f.IsDir() || f.ID.Snapshot == snapshotList {
		return nil, errs.NoData.Err()
	}
	if err := v.permits(ctx, f, meta.MayRead); err != nil {
		return nil, err
	}
	return v.getXattr(ctx, f.ID, name)
}

func (v *View) getXattr(ctx context.Context, id ID, name string) ([]byte, error) {
	t, ino, err := v.tree(id)
	if err != nil {
		return nil, err
	}
	value, err := t.GetXattr(ctx, ino, name)
	return value, stale(err)
}

// ListXattr returns the names of a file's extended attributes.
func (v *View) ListXattr(ctx context.Context, id ID) ([]string, error) {
	f, err := v.Stat(ctx, id)
	if err != nil || f.ID.Snapshot == snapshotList {
		return nil, err
	}
	t, ino, err := v.tree(f.ID)
	if err != nil {
		return nil, err
	}
	names, err := t.ListXattr(ctx, ino)
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !strings.HasPrefix(name, userXattrs) }), stale(err)
}

// SetXattr sets an extended attribute.
func (v *View) SetXattr(ctx context.Context, id ID, name string, value []byte) error {
	f, err := v.mayChangeXattr(ctx, id, name)
	if err != nil {
		return err
	}
	return stale(v.files.SetXattr(ctx, f.ID.Inode, name, value, false))
}

// CreateXattr adds an extended attribute, or returns class Exists.
func (v *View) CreateXattr(ctx context.Context, id ID, name string, value []byte) error {
	f, err := v.mayChangeXattr(ctx, id, name)
	if err != nil {
		return err
	}
	return stale(v.files.SetXattr(ctx, f.ID.Inode, name, value, true))
}

// ReplaceXattr changes an extended attribute, or returns class NoData.
func (v *View) ReplaceXattr(ctx context.Context, id ID, name string, value []byte) error {
	f, err := v.mayChangeXattr(ctx, id, name)
	if err != nil {
		return err
	}
	return stale(v.files.ReplaceXattr(ctx, f.ID.Inode, name, value))
}

// RemoveXattr removes an extended attribute, or returns class NoData.
func (v *View) RemoveXattr(ctx context.Context, id ID, name string) error {
	f, err := v.mayChangeXattr(ctx, id, name)
	if err != nil {
		return err
	}
	return stale(v.files.RemoveXattr(ctx, f.ID.Inode, name))
}

func (v *View) mayChangeXattr(ctx context.Context, id ID, name string) (File, error) {
	if err := v.checkXattrName(name); err != nil {
		return File{}, err
	}
	f, err := v.Stat(ctx, id)
	if err == nil {
		err = v.beginChange(id)
	}
	if err == nil {
		err = v.who.CheckUserXattr(&f.Attr)
	}
	if err != nil {
		return File{}, err
	}
	return f, v.permits(ctx, f, meta.MayWrite)
}

// StatFS returns the capacity of a file's volume, within its quota.
func (v *View) StatFS(ctx context.Context, id ID) (vfs.StatFS, error) {
	f, err := v.Stat(ctx, id)
	if err != nil {
		return vfs.StatFS{}, err
	}
	return v.files.StatFS(ctx, f.ID.Inode)
}

// Sync makes this node's pending changes to a file or directory durable, including its names. Concurrent calls
// share one flush. It fails if changes to the file were lost, or any changes to its volume since the View's first.
// It also accepts a file that has been removed.
func (v *View) Sync(ctx context.Context, id ID) error {
	if id.Snapshot != 0 { // a read-only share may have been writable when the changes were made
		return nil
	}
	if err := v.files.Sync(ctx, id.Inode); err != nil {
		return stale(err)
	}
	if since := v.changed.Load(); since != 0 && v.fs.service.cfg.Client.LostSince(id.Inode.Volume(), clock.Instant(since)) {
		return errs.E(errs.IO, "sync", "", "the node lost its session with the volume, and its pending changes with it")
	}
	return nil
}
