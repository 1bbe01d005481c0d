package sharefs

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
)

// maxDepth bounds the directories between an inode and the share's root. Concurrent renames could otherwise
// keep the walk going.
const maxDepth = 4096

var (
	errRemoved = errs.E(errs.Stale, "", "", "the file was removed")
	errOutside = errs.E(errs.Stale, "", "", "the file is no longer in the share")
)

// stale converts the error of an operation on an ID.
func stale(err error) error {
	if errs.Has(err, errs.NotFound) {
		return errRemoved
	}
	return err
}

// tree returns the tree that holds an ID, and the ID's number there.
func (v *View) tree(id ID) (*inproc.Tree, ids.Inode, error) {
	if id.Snapshot == 0 {
		return v.files, id.Inode, nil
	}
	ino, err := v.fs.service.snapshots.Number(id.Inode, id.Snapshot)
	return v.fs.service.past, ino, err
}

// fileBeside converts attributes that came from the tree of another ID.
func fileBeside(other ID, a meta.Attr) File {
	if other.Snapshot == 0 {
		return liveFile(a)
	}
	volume := other.Inode.Volume()
	if a.Ino = snapshot.Live(volume, a.Ino); a.Parent != 0 {
		a.Parent = snapshot.Live(volume, a.Parent)
	}
	return File{ID: ID{a.Ino, other.Snapshot}, Attr: a}
}

// get returns an ID's attributes without checking that it is in the share. For a mount entry it returns the root
// of the mounted volume.
func (v *View) get(ctx context.Context, id ID) (File, error) {
	if id.Snapshot == snapshotList {
		return v.statSnapshotList(ctx, id)
	}
	t, ino, err := v.tree(id)
	if err != nil {
		return File{}, err
	}
	a, err := t.Stat(ctx, ino)
	switch {
	case err != nil:
		return File{}, stale(err)
	case a.Nlink == 0:
		return File{}, errRemoved
	case a.Volume != 0:
		root, err := t.Stat(ctx, a.Volume.Root())
		if !errs.Has(err, errs.NotFound) { // the entry of a deleted volume is an empty directory
			return liveFile(root), err
		}
	}
	return fileBeside(id, a), nil
}

// Stat returns the attributes of a file in the share. It needs no permission.
func (v *View) Stat(ctx context.Context, id ID) (File, error) {
	if id.Inode == 0 || id.Inode >= ids.Synthetic || id.Snapshot != 0 && !v.fs.Snapshots {
		return File{}, errOutside
	}
	f, err := v.get(ctx, id)
	if err == nil && f.ID.Inode != f.ID.Inode.Volume().Root() {
		err = v.fs.allows(f.ID)
	}
	if err == nil {
		err = v.confine(ctx, f)
	}
	if err != nil {
		return File{}, err
	}
	return f, nil
}

// confine returns errOutside unless a file is in the share.
func (v *View) confine(ctx context.Context, f File) error {
	root, volume := v.fs.Root.Inode, f.ID.Inode.Volume()
	switch {
	case root == ids.RootInode || root == volume.Root():
		return nil
	case volume != root.Volume(): // a volume is in the share as a whole or not at all
		return v.confineDir(ctx, ID{Inode: volume.Root()})
	case f.ID.Snapshot == snapshotList:
		return v.confineDir(ctx, ID{Inode: f.ID.Inode})
	case f.IsDir():
		return v.confineDir(ctx, f.ID)
	case f.ID.Snapshot == 0 && f.Nlink == 1:
		return v.confineFile(ctx, f.ID.Inode)
	}
	return nil
}

// confineDir follows a directory's parents up to the share's root.
func (v *View) confineDir(ctx context.Context, dir ID) error {
	for range maxDepth {
		if dir.Inode == v.fs.Root.Inode {
			return nil
		}
		if dir.Inode == ids.RootInode || dir.Inode == v.fs.Root.Inode.Volume().Root() {
			return errOutside
		}
		var err error
		if dir, err = v.above(ctx, dir); err != nil {
			return err
		}
	}
	return errs.E(errs.Loop, "", "", "more than %d nested directories", maxDepth)
}

// above returns the directory that contains dir. In a snapshot, dir must not be a volume's root.
func (v *View) above(ctx context.Context, dir ID) (ID, error) {
	if volume := dir.Inode.Volume(); dir.Inode == volume.Root() {
		if dir.Inode = v.fs.service.cfg.MountEntry(volume); dir.Inode == 0 {
			return ID{}, errs.E(errs.Unavailable, "", "", "volume %d is being mounted or removed", volume)
		}
	}
	t, ino, err := v.tree(dir)
	if err != nil {
		return ID{}, err
	}
	a, err := t.Stat(ctx, ino)
	if err != nil {
		return ID{}, stale(err)
	}
	return ID{fileBeside(dir, a).Parent, dir.Snapshot}, nil
}

// confineFile refuses a file with one link if the name under which this node last found it is outside the share,
// and still leads to it.
func (v *View) confineFile(ctx context.Context, ino ids.Inode) error {
	dir, name := v.fs.service.cfg.Client.Place(ino)
	if dir == 0 {
		return nil
	}
	switch err := v.confineDir(ctx, ID{Inode: dir}); {
	case err == errRemoved: // the file has another name by now
		return nil
	case err != errOutside:
		return err
	}
	a, err := v.files.Lookup(ctx, dir, name)
	switch {
	case err == nil && a.Ino == ino && a.Nlink == 1:
		return errOutside
	case errs.Has(err, errs.NotFound):
		return nil
	}
	return err
}
