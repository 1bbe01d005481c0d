package sharefs

import (
	"context"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
)

// statusDir is the name that the mount gives to the cluster's status files, in its root.
const statusDir = "@"

// maxLinks is how many symbolic links Walk follows, as the kernel does.
const maxLinks = 40

var errEscapes = errs.E(errs.Permission, "", "", "%w: the path leads out of the share", syscall.EACCES)

// hidden reports whether a name is left out of lookups and listings.
func hidden(dir ID, name string) bool { return name == statusDir && dir.Inode == ids.RootInode }

// reserved reports whether a file of this name would be hidden, or would hide snapshots here or in the mount.
func (fs *FS) reserved(dir ID, name string) bool {
	return hidden(dir, name) || name == snapshot.Name && (fs.offersSnapshots(dir) || dir.Inode == dir.Inode.Volume().Root())
}

// Root returns the share's root directory.
func (v *View) Root(ctx context.Context) (File, error) { return v.Stat(ctx, v.fs.Root) }

// Lookup returns the file that a name leads to. It crosses into further volumes and follows no links.
func (v *View) Lookup(ctx context.Context, dir ID, name string) (File, error) {
	d, err := v.openDir(ctx, dir, meta.MayExec)
	if err != nil {
		return File{}, err
	}
	return v.child(ctx, d.ID, name)
}

// child is Lookup in a directory that has been checked.
func (v *View) child(ctx context.Context, dir ID, name string) (File, error) {
	if err := inproc.CheckName(name); err != nil {
		return File{}, err
	}
	if dir.Snapshot == snapshotList {
		return v.lookupSnapshot(ctx, dir, name)
	}
	if hidden(dir, name) {
		return File{}, errs.NotFound.Err()
	}
	t, ino, err := v.tree(dir)
	if err != nil {
		return File{}, err
	}
	a, err := t.Lookup(ctx, ino, name)
	if errs.Has(err, errs.NotFound) && name == snapshot.Name && v.fs.offersSnapshots(dir) {
		return v.get(ctx, ID{dir.Inode, snapshotList})
	}
	if err != nil {
		return File{}, err
	}
	return fileBeside(dir, a), nil
}

// Parent returns the directory that contains dir, or class NotFound for the share's root.
func (v *View) Parent(ctx context.Context, dir ID) (File, error) {
	d, err := v.openDir(ctx, dir, meta.MayExec)
	switch dir = d.ID; {
	case err != nil:
		return File{}, err
	case dir == v.fs.Root:
		return File{}, errs.E(errs.NotFound, "", "", "the root of a share has no parent")
	case dir.Snapshot == snapshotList:
		dir.Snapshot = 0
	case dir.Snapshot != 0 && v.fs.anchors(dir):
		dir.Snapshot = snapshotList
	default:
		if dir, err = v.above(ctx, dir); err != nil {
			return File{}, err
		}
	}
	return v.Stat(ctx, dir)
}

// Readlink returns the target of a symbolic link.
func (v *View) Readlink(ctx context.Context, id ID) (string, error) {
	f, err := v.Stat(ctx, id)
	if err != nil {
		return "", err
	}
	return v.readlink(ctx, f)
}

func (v *View) readlink(ctx context.Context, f File) (string, error) {
	if !f.IsSymlink() {
		return "", errs.E(errs.Invalid, "", "", "not a symbolic link")
	}
	t, ino, err := v.tree(f.ID)
	if err != nil {
		return "", err
	}
	target, err := t.Readlink(ctx, ino)
	return target, stale(err)
}

// Walk returns the file at a path relative to the share's root. It follows symbolic links, including a final one.
// An absolute link, or a ".." above the root, is refused with EACCES.
func (v *View) Walk(ctx context.Context, path string) (File, error) {
	f, _, err := v.Resolve(ctx, path)
	return f, err
}

// Resolve is Walk that also returns the names that lead from the share's root to the file without a symbolic link.
func (v *View) Resolve(ctx context.Context, path string) (_ File, names []string, _ error) {
	if len(path) > meta.MaxTarget {
		return File{}, nil, errs.E(errs.TooLong, "", "", "a path of %d bytes, limit %d", len(path), meta.MaxTarget)
	}
	root, err := v.Root(ctx)
	if err != nil {
		return File{}, nil, err
	}
	trail := []File{root} // ".." goes back along it, so a concurrent rename cannot lead out
	for links, more := 0, true; more; {
		var name string
		name, path, more = strings.Cut(path, "/")
		dir := trail[len(trail)-1]
		if err := needDir(dir); err != nil {
			return File{}, nil, err
		}
		if name == "" {
			continue
		}
		if err := v.permits(ctx, dir, meta.MayExec); err != nil {
			return File{}, nil, err
		}
		switch {
		case name == ".":
			continue
		case name == ".." && len(trail) == 1:
			return File{}, nil, errEscapes
		case name == "..":
			trail, names = trail[:len(trail)-1], names[:len(names)-1]
			continue
		}
		f, err := v.child(ctx, dir.ID, name)
		if err != nil {
			return File{}, nil, err
		}
		if !f.IsSymlink() {
			trail, names = append(trail, f), append(names, name)
			continue
		}
		if links++; links > maxLinks {
			return File{}, nil, errs.E(errs.Loop, "", "", "more than %d symbolic links", maxLinks)
		}
		target, err := v.follow(ctx, dir, f)
		if err != nil {
			return File{}, nil, err
		}
		if more {
			target += "/" + path
		}
		path, more = target, true
	}
	return trail[len(trail)-1], names, nil
}

// follow returns the target of a link in dir, if Walk may follow it. As with the kernel's protected_symlinks, a user
// cannot plant a link for others in a sticky directory that everyone can write.
func (v *View) follow(ctx context.Context, dir, link File) (string, error) {
	if dir.Mode&syscall.S_ISVTX != 0 && dir.Mode&syscall.S_IWOTH != 0 && !v.who.Is(link.Uid) && link.Uid != dir.Uid {
		return "", errDenied
	}
	target, err := v.readlink(ctx, link)
	if strings.HasPrefix(target, "/") {
		return "", errEscapes
	}
	return target, err
}
