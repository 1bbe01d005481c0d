package lostfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// restoredDir is a directory that gets its attributes after its entries.
type restoredDir struct {
	name string
	as   *api.LostFile
}

// restoreSpecial restores a file that is not regular.
func (r *restorer) restoreSpecial(x *api.LostFile) (err error) {
	r.as = x
	name := r.freeName("")
	switch x.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		if st, err := r.below.Lstat(string(x.Path)); err == nil && st.IsDir() { // made for a hard link
			name = string(x.Path)
		}
		r.dirs = append(r.dirs, restoredDir{name, x})
		return errs.Wrap(r.below.MkdirAll(name, 0o700), "restore", name)
	case unix.S_IFLNK:
		err = r.below.Symlink(string(x.Target), name)
	default:
		var dir *os.File
		if dir, err = r.below.Open(filepath.Dir(name)); err == nil {
			err = errors.Join(unix.Mknodat(int(dir.Fd()), filepath.Base(name), x.Mode&(unix.S_IFMT|0o777), int(x.Rdev)), dir.Close())
		}
	}
	if err == nil && os.Geteuid() == 0 {
		err = r.below.Lchown(name, int(x.Uid), int(x.Gid))
	}
	if err != nil {
		return errs.Wrap(err, "restore", name)
	}
	fmt.Fprintln(r.out, Name(filepath.Join(r.dir, name), x.Inode))
	return r.link(name, "")
}

// link gives the current file its further names.
func (r *restorer) link(name, suffix string) error {
	for _, path := range r.as.Links {
		to := string(path) + suffix
		if err := errors.Join(r.below.MkdirAll(filepath.Dir(to), 0o755), r.below.Link(name, to)); err != nil {
			return errs.Wrap(err, "restore", to)
		}
	}
	return nil
}

// setAttributes sets all but the times.
func (r *restorer) setAttributes(f *os.File, as *api.LostFile) error {
	for name, value := range as.Xattrs {
		if err := unix.Fsetxattr(int(f.Fd()), name, value, 0); err != nil {
			fmt.Fprintf(r.problems, "unum: %s: cannot set the extended attribute %q: %v\n", Name(string(as.Path), as.Inode), name, err)
		}
	}
	err := f.Chmod(fs.FileMode(as.Mode & 0o777))
	if os.Geteuid() == 0 {
		err = errors.Join(err, f.Chown(int(as.Uid), int(as.Gid)))
	}
	return err
}

func (r *restorer) finishDirs() error {
	for _, d := range slices.Backward(r.dirs) {
		f, err := r.below.Open(d.name)
		if err == nil {
			err = errors.Join(r.setAttributes(f, d.as), f.Close(), r.below.Chtimes(d.name, d.as.Atime.AsTime(), d.as.Mtime.AsTime()))
		}
		if err != nil {
			return errs.Wrap(err, "restore", d.name)
		}
	}
	return nil
}
