package conflict

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/sys/signals"
)

// inspect returns nil for a name that does not exist.
func inspect(path string) (fs.FileInfo, error) {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENAMETOOLONG) {
		return nil, nil
	}
	return info, err
}

func isFile(info fs.FileInfo) bool { return info != nil && info.Mode().IsRegular() }

// Describe says in a few words what is at a path.
func Describe(path string) string {
	info, err := inspect(path)
	switch {
	case err != nil:
		return err.Error()
	case info == nil:
		return "does not exist"
	case info.IsDir():
		return "directory"
	}
	if to, err := os.Readlink(path); err == nil {
		return "link to " + to
	}
	return fmt.Sprintf("%v, %s, modified %s", info.Mode(), units.Bytes(uint64(info.Size())), info.ModTime().Format(time.DateTime))
}

// open neither follows a link nor waits for a FIFO.
func open(path string, mode int) (*os.File, error) {
	return os.OpenFile(path, mode|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
}

// readStart reads up to limit bytes of a regular file.
func readStart(path string, limit int) ([]byte, error) {
	if info, err := os.Lstat(path); err != nil {
		return nil, err
	} else if !isFile(info) {
		return nil, cannotMerge("%s is not a regular file", path)
	}
	f, err := open(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, int64(limit)))
}

func startsWith(path, prefix string) bool {
	head, err := readStart(path, len(prefix))
	return err == nil && string(head) == prefix
}

func syncPath(path string) error {
	f, err := open(path, os.O_RDONLY)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func rename(from, to string, flags uint) error {
	return errs.Wrap(signals.Retry(func() error { return unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, flags) }), "rename", from)
}

// removeAll durably removes the path with each of the suffixes.
func removeAll(path string, suffixes []string) error {
	for _, suffix := range suffixes {
		if err := os.Remove(path + suffix); errors.Is(err, unix.ENOTEMPTY) {
			return errs.E(errs.NotEmpty, "", "", "that would remove the directory %s with all its files", path).
				WithRemedy("move or remove it yourself, then repeat the command")
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return syncPath(filepath.Dir(path))
}

// stage durably writes a temporary file beside a model, with its permissions.
func stage(content []byte, model string) (string, error) {
	f, err := os.CreateTemp(filepath.Dir(model), ".unum-resolve-")
	if err != nil {
		return "", err
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Close()); err == nil {
		err = inherit(f.Name(), model)
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}

// inherit gives a file the group, ACL and mode of a model, and syncs it. A client cannot set owners or set-ID bits.
func inherit(path, model string) error {
	want, err := os.Lstat(model)
	if err != nil {
		return err
	}
	f, err := open(path, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer f.Close()
	have, err := f.Stat()
	if err != nil {
		return err
	}
	mode := want.Mode().Perm()
	if gid := want.Sys().(*syscall.Stat_t).Gid; gid != have.Sys().(*syscall.Stat_t).Gid {
		if err := f.Chown(-1, int(gid)); err != nil && mode>>3&7 != mode&7 { // otherwise the group makes no difference
			return refuse("cannot keep the file's group: %w", err)
		}
	}
	if err := inheritACL(path, model); err != nil {
		return errs.Wrap(err, "copy the ACL of", model)
	}
	if have.Mode() != mode {
		if err := f.Chmod(mode); err != nil {
			return err
		}
	}
	return f.Sync()
}

func inheritACL(path, model string) error {
	want, err := readACL(model)
	if err != nil {
		return err
	}
	if have, err := readACL(path); err != nil || have == want {
		return err
	}
	return signals.Retry(func() error {
		if want == "" {
			return unix.Lremovexattr(path, meta.AccessList)
		}
		return unix.Lsetxattr(path, meta.AccessList, []byte(want), 0)
	})
}

func readACL(path string) (acl string, err error) {
	buf := make([]byte, 64<<10) // the kernel's limit
	err = signals.Retry(func() error {
		n, err := unix.Lgetxattr(path, meta.AccessList, buf)
		acl = string(buf[:max(n, 0)])
		return err
	})
	if err == unix.ENODATA || err == unix.ENOTSUP {
		return "", nil
	}
	return acl, err
}
