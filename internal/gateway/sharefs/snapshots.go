package sharefs

import (
	"context"
	"math"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// snapshotList is the ID.Snapshot of a .snapshot directory, whose ID.Inode is the directory that contains it.
// Snapshots are numbered by log indexes, which never get this high.
const snapshotList = math.MaxUint64

// anchors reports whether a directory is the share's root or a volume's. Only those have a .snapshot, which shows
// their own past.
func (fs *FS) anchors(dir ID) bool {
	return dir.Inode == fs.Root.Inode || dir.Inode == dir.Inode.Volume().Root()
}

// offersSnapshots reports whether .snapshot can be looked up in a directory.
func (fs *FS) offersSnapshots(dir ID) bool {
	return fs.Snapshots && dir.Snapshot == 0 && fs.anchors(dir)
}

// statSnapshotList returns the attributes of a .snapshot directory.
func (v *View) statSnapshotList(ctx context.Context, id ID) (File, error) {
	if _, err := v.get(ctx, ID{Inode: id.Inode}); err != nil {
		return File{}, err
	}
	newest, count, err := v.fs.service.snapshots.Newest(ctx, id.Inode.Volume())
	if err != nil {
		return File{}, stale(err)
	}
	a := meta.Attr{Ino: id.Inode, Mode: syscall.S_IFDIR | 0o555, Nlink: 2 + uint32(count), Size: uint64(count), Parent: id.Inode, Mtime: newest.Time}
	a.Atime, a.Btime = a.Mtime, a.Mtime
	a.Ctime = a.Mtime + int64(meta.MaxSnapshots-count) // clients must also notice that an older one was deleted
	return File{ID: id, Attr: a}, nil
}

// lookupSnapshot returns the directory that contains a .snapshot directory, as it was in a snapshot.
func (v *View) lookupSnapshot(ctx context.Context, list ID, name string) (File, error) {
	s, ok, err := v.fs.service.snapshots.Named(ctx, list.Inode.Volume(), name)
	if err != nil {
		return File{}, stale(err)
	}
	if ok {
		if f, err := v.get(ctx, ID{list.Inode, s.ID}); !errs.Has(err, errs.Stale) {
			return f, err
		}
	}
	return File{}, errs.E(errs.NotFound, "", "", "no snapshot %q contains this directory", name)
}

// snapshotPage is how many entries snapshotsAfter returns at a time. Each costs a read in its snapshot.
const snapshotPage = 512

// snapshotsAfter returns the next entries of a .snapshot directory after a name, in byte order, and whether more may
// follow. It omits snapshots that are older than the directory.
func (v *View) snapshotsAfter(ctx context.Context, list ID, after string) (entries []entry, more bool, _ error) {
	ss, err := v.fs.service.snapshots.Snapshots(ctx, list.Inode.Volume())
	if err != nil {
		return nil, false, stale(err)
	}
	ss = slices.DeleteFunc(ss, func(s meta.Snapshot) bool { return s.Name <= after })
	slices.SortFunc(ss, func(a, b meta.Snapshot) int { return strings.Compare(a.Name, b.Name) })
	for _, s := range ss {
		if len(entries) == snapshotPage {
			return entries, true, nil
		}
		switch f, err := v.get(ctx, ID{list.Inode, s.ID}); {
		case err == nil:
			entries = append(entries, entry{name: s.Name, id: f.ID, mode: syscall.S_IFDIR})
		case !errs.Has(err, errs.Stale):
			return nil, false, err
		}
	}
	return entries, false, nil
}
