// Package router joins the trees of a server node's mount into one: the volumes, their snapshots and mirrors, the nodes'
// local disks, other sites' volumes, and the status files of /unum/@. An inode's number says which tree has the inode,
// so the router keeps no state and has no locks.
//
// # Invariants
//
//   - The name @ resolves in the root directory but is not listed there, so a recursive walk of /unum does not enter it.
//   - A request for a file in a volume passes through at the cost of one comparison.
//   - Links and renames between two trees fail as they do between two file systems.
package router

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The inode numbers from ids.Synthetic on are divided into ranges of 1<<RangeBits. The kernel keeps these numbers across
// restarts of the daemon, so they must not change.
const (
	RangeBits = 56
	// StatusRoot is the inode of /unum/@.
	StatusRoot = ids.Synthetic
	// Disks is the first inode of the nodes' disks. The root of node n's disk is Disks + n.
	Disks = ids.Synthetic | 13<<RangeBits
)

// Status is the tree below /unum/@ (gateway/procfs).
type Status interface {
	vfs.Tree
	// RemoteTree returns the tree of another site's volume that has an inode, or nil.
	RemoteTree(ids.Inode) vfs.Tree
	// RecallForSnapshots is called when a program looks for the snapshots of another site's volume, which only that site
	// has. It returns nil if the lookup should simply fail.
	RecallForSnapshots(context.Context, vfs.Request) error
}

// Tree is a vfs.Tree that passes each request to one of its fields.
type Tree struct {
	Volumes   vfs.Tree
	Snapshots vfs.Tree // from the inode snapshot.Inodes on
	Disks     vfs.Tree // package hostfs, from the inode Disks on
	Status    Status
	// MirrorRoot returns the snapshot that stands for a mirror's root, or class Stale for any other volume. It may be nil.
	MirrorRoot func(context.Context, ids.Volume) (vfs.Entry, error)
}

var _ vfs.Tree = (*Tree)(nil)

// of returns the tree that has an inode.
func (t *Tree) of(ino ids.Inode) vfs.Tree {
	switch {
	case ino < ids.Synthetic:
		return t.Volumes
	case ino >= snapshot.Inodes:
		return t.Snapshots
	case ino >= Disks && ino < Disks+1<<RangeBits:
		return t.Disks
	case ino.Volume().Remote():
		if mounted := t.Status.RemoteTree(ino); mounted != nil {
			return mounted
		}
	}
	return t.Status
}

// isStatusDir reports whether a name is that of /unum/@.
func isStatusDir(dir ids.Inode, name string) bool {
	return dir == ids.RootInode && name == meta.ProcName
}

// isSnapshotDir reports whether a name leads to a volume's snapshots, provided that no file has that name.
func isSnapshotDir(dir ids.Inode, name string) bool {
	return name == snapshot.Name && dir < ids.Synthetic && dir == dir.Volume().Root()
}

func errReserved() error {
	return errs.E(errs.Exists, "", "", "the name %s is reserved for the cluster's status files", meta.ProcName)
}

// Lookup resolves one name.
func (t *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	if isStatusDir(parent, name) {
		return t.Status.GetAttr(ctx, req, StatusRoot)
	}
	e, err := t.of(parent).Lookup(ctx, req, parent, name)
	err = t.staleIfDemoted(ctx, parent, err)
	if isSnapshotDir(parent, name) && errs.Has(err, errs.NotFound) {
		return t.Snapshots.Lookup(ctx, req, parent, name)
	}
	if v := parent.Volume(); name == snapshot.Name && v.Remote() && parent == v.Root() && errs.Has(err, errs.NotSupported) {
		return vfs.Entry{}, cmp.Or(t.Status.RecallForSnapshots(ctx, req), err)
	}
	if ino, root := e.Attr.Ino, t.MirrorRoot; err == nil && root != nil && ino < ids.Synthetic && ino.Volume() != parent.Volume() {
		if shown, err := root(ctx, ino.Volume()); !errs.Has(err, errs.Stale) {
			t.Volumes.Forget(ino, 1)
			return shown, err
		}
	}
	return e, err
}

// staleIfDemoted replaces the refusal to use a mirror's live files. The kernel may have cached the volume's name before
// the volume became a mirror, and ESTALE makes it look the whole path up again.
func (t *Tree) staleIfDemoted(ctx context.Context, ino ids.Inode, err error) error {
	if !errs.Has(err, errs.Unauthorized) || t.MirrorRoot == nil || ino >= ids.Synthetic {
		return err
	}
	root, rootErr := t.MirrorRoot(ctx, ino.Volume())
	if rootErr != nil {
		return err
	}
	t.Forget(root.Attr.Ino, 1)
	return errs.E(errs.Stale, "", "", "the volume has become a mirror")
}

// Forget counts the kernel's lookups down.
func (t *Tree) Forget(ino ids.Inode, n uint64) { t.of(ino).Forget(ino, n) }

// GetAttr returns attributes.
func (t *Tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	return t.of(ino).GetAttr(ctx, req, ino)
}

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, s vfs.SetAttr) (vfs.Entry, error) {
	return t.of(ino).SetAttr(ctx, req, ino, handle, s)
}

// Create makes and opens a regular file.
func (t *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	if isStatusDir(parent, name) {
		return vfs.Entry{}, vfs.Opened{}, errReserved()
	}
	return t.of(parent).Create(ctx, req, parent, name, mode, flags)
}

// Mknod makes a file of any kind but directory and symbolic link.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	if isStatusDir(parent, name) {
		return vfs.Entry{}, errReserved()
	}
	return t.of(parent).Mknod(ctx, req, parent, name, mode, rdev)
}

// Mkdir makes a directory.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	if isStatusDir(parent, name) {
		return vfs.Entry{}, errReserved()
	}
	return t.of(parent).Mkdir(ctx, req, parent, name, mode)
}

// Symlink makes a symbolic link.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, name, target string) (vfs.Entry, error) {
	if isStatusDir(parent, name) {
		return vfs.Entry{}, errReserved()
	}
	return t.of(parent).Symlink(ctx, req, parent, name, target)
}

// refuseCrossing refuses an operation on two trees.
func (t *Tree) refuseCrossing(op string, a, b ids.Inode) error {
	if t.of(a) == t.of(b) {
		return nil
	}
	return errs.E(errs.CrossVolume, op, "", "%s and the snapshots are not part of any volume", meta.ProcName)
}

// Link makes another name of a file.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, parent ids.Inode, name string) (vfs.Entry, error) {
	if isStatusDir(parent, name) {
		return vfs.Entry{}, errReserved()
	}
	if err := t.refuseCrossing("link", ino, parent); err != nil {
		return vfs.Entry{}, err
	}
	return t.of(parent).Link(ctx, req, ino, parent, name)
}

// Tmpfile makes and opens a regular file without a name.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	return t.of(parent).Tmpfile(ctx, req, parent, mode, flags)
}

// Unlink removes a name that is not a directory.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	if isStatusDir(parent, name) {
		return errs.IsDir.Err()
	}
	return t.of(parent).Unlink(ctx, req, parent, name)
}

// Rmdir removes an empty directory.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	if isStatusDir(parent, name) {
		return errs.Busy.Err()
	}
	return busyIfReserved(t.of(parent).Rmdir(ctx, req, parent, name), parent, name)
}

// Rename moves a name. A file of the name @ that is older than /unum/@ can be moved
// away: else nobody could reach it.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error {
	if isStatusDir(newParent, newName) {
		return errs.Busy.Err()
	}
	if err := t.refuseCrossing("rename", parent, newParent); err != nil {
		return err
	}
	return busyIfReserved(t.of(parent).Rename(ctx, req, parent, name, newParent, newName, flags), parent, name)
}

// busyIfReserved turns "not found" into "busy" for the names that the router itself adds to a directory.
func busyIfReserved(err error, dir ids.Inode, name string) error {
	if errs.Has(err, errs.NotFound) && (isStatusDir(dir, name) || isSnapshotDir(dir, name)) {
		return errs.Busy.Err()
	}
	return err
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	return t.of(ino).Readlink(ctx, req, ino)
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	o, err := t.of(ino).Open(ctx, req, ino, flags, killPriv)
	return o, t.staleIfDemoted(ctx, ino, err)
}

// Read reads content.
func (t *Tree) Read(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off uint64, buf []byte) (int, error) {
	return t.of(ino).Read(ctx, req, ino, handle, off, buf)
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	return t.of(ino).Write(ctx, req, ino, handle, off, data, w)
}

// Flush is close.
func (t *Tree) Flush(ctx context.Context, req vfs.Request, ino ids.Inode, handle, lockOwner uint64) error {
	return t.of(ino).Flush(ctx, req, ino, handle, lockOwner)
}

// Fsync makes changes durable.
func (t *Tree) Fsync(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, dataOnly bool) error {
	return t.of(ino).Fsync(ctx, req, ino, handle, dataOnly)
}

// Release ends a handle.
func (t *Tree) Release(ino ids.Inode, handle, lockOwner uint64, unlock bool) {
	t.of(ino).Release(ino, handle, lockOwner, unlock)
}

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off, length uint64, mode uint32) error {
	return t.of(ino).Fallocate(ctx, req, ino, handle, off, length, mode)
}

// Seek finds data or a hole.
func (t *Tree) Seek(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off uint64, whence uint32) (uint64, error) {
	return t.of(ino).Seek(ctx, req, ino, handle, off, whence)
}

// OpenDir opens a directory for listing.
func (t *Tree) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	o, err := t.of(ino).OpenDir(ctx, req, ino, flags)
	return o, t.staleIfDemoted(ctx, ino, err)
}

// ReadDir lists a directory. An older file of the name @ is left out of the root's: it
// would lead here.
func (t *Tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, handle, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	if dir != ids.RootInode {
		return t.of(dir).ReadDir(ctx, req, dir, handle, cookie, plus, emit)
	}
	return t.Volumes.ReadDir(ctx, req, dir, handle, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
		if d.Name != meta.ProcName {
			return emit(d, next, e)
		}
		if e != nil { // counted for the kernel, which does not get it
			t.Volumes.Forget(d.Ino, 1)
		}
		return true
	})
}

// FsyncDir is Fsync.
func (t *Tree) FsyncDir(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, dataOnly bool) error {
	return t.of(ino).FsyncDir(ctx, req, ino, handle, dataOnly)
}

// ReleaseDir ends a listing.
func (t *Tree) ReleaseDir(ino ids.Inode, handle uint64) { t.of(ino).ReleaseDir(ino, handle) }

// StatFS returns the volumes' totals, or those of another site's volume.
func (t *Tree) StatFS(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.StatFS, error) {
	if ino.Volume().Remote() {
		return t.of(ino).StatFS(ctx, req, ino)
	}
	return t.Volumes.StatFS(ctx, req, ino)
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	return t.of(ino).GetXattr(ctx, req, ino, name)
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	return t.of(ino).SetXattr(ctx, req, ino, name, value, flags)
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	return t.of(ino).ListXattr(ctx, req, ino)
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	return t.of(ino).RemoveXattr(ctx, req, ino, name)
}

// GetLock returns the first lock in the way of l, or l as an unlock.
func (t *Tree) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock) (meta.Lock, error) {
	return t.of(ino).GetLock(ctx, req, ino, fh, l)
}

// SetLock takes, changes or releases a lock.
func (t *Tree) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, l meta.Lock, wait bool) error {
	return t.of(ino).SetLock(ctx, req, ino, handle, l, wait)
}

// Replied says that a reply has been written.
func (t *Tree) Replied(op vfs.Op, ino ids.Inode) { t.of(ino).Replied(op, ino) }
