package imagebuild

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// mountContext shows an order's context read-only at a new directory. buildah 1.28 applies .dockerignore to no bind
// mount, and misses deep exceptions, so a build with either gets a copy without the ignored files.
func mountContext(ctx context.Context, o *order, at string) error {
	if err := os.Mkdir(at, 0o755); err != nil {
		return err
	}
	if len(o.Copied) > 0 { // it stays writable, because buildah 1.39 opens the file of a bind mount for writing
		return errs.Wrap(copyContext(ctx, o, at), "copy the build context", "")
	}
	err := unix.Mount(o.Context, at, "", unix.MS_BIND|unix.MS_REC, "")
	if err == nil {
		err = unix.MountSetattr(unix.AT_FDCWD, at, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	return errs.Wrap(err, "mount the build context", o.Context)
}

// copyContext copies the files that the order's fingerprint covers into an empty directory.
func copyContext(ctx context.Context, o *order, to string) error {
	copied := map[string]bool{".": true}
	var copyPath func(rel string) error
	copyPath = func(rel string) error {
		if copied[rel] { // sources may overlap
			return nil
		}
		copied[rel] = true
		if err := copyPath(filepath.Dir(rel)); err != nil { // the walk omits an ignored directory, but not its exceptions
			return err
		}
		return copyFile(filepath.Join(o.Context, rel), filepath.Join(to, rel))
	}
	return walkContext(ctx, o.Context, o.Copied, o.Ignore, func(name, rel string, _ fs.DirEntry, unreadable error) error {
		if name == cacheDir() { // it contains the copy
			return fs.SkipDir
		} else if unreadable != nil {
			return unreadable
		}
		return copyPath(rel)
	})
}

// copyFile copies a regular file, a symbolic link, or a directory without its entries. It skips other types.
func copyFile(from, to string) error {
	info, err := os.Lstat(from)
	switch {
	case err != nil:
		return err
	case info.Mode().Type() == fs.ModeSymlink:
		target, err := os.Readlink(from)
		if err != nil {
			return err
		}
		return os.Symlink(target, to)
	case info.IsDir():
		err = os.Mkdir(to, 0o700)
	case info.Mode().IsRegular():
		err = copyContent(from, to)
	default:
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(os.Chmod(to, info.Mode()), os.Chtimes(to, time.Time{}, info.ModTime()))
}

func copyContent(from, to string) error {
	in, err := os.OpenFile(from, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}
