package beneath

import (
	"errors"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/signals"
)

// staleTries is how many times in a row a name may be reported as stale before the error is returned.
const staleTries = 10

// ErrNotRegular is the error of OpenRegular for a file of another type.
var ErrNotRegular = errs.E(errs.Exists, "", "", "a file of another type has that name")

// Handle is a file descriptor, which may have been opened with O_PATH. Methods that take a name need a directory.
type Handle int

// retry repeats a system call after EINTR and ESTALE. The shared file system answers ESTALE if the node loses its lease
// during a lookup. The kernel repeats the lookup of a whole path, but that of a name in an open directory only once.
func retry(call func() error) error {
	for try := 1; ; try++ {
		if err := signals.Retry(call); err != unix.ESTALE || try == staleTries {
			return err
		}
	}
}

// withName is retry for a call that takes a name, which must not lead out of its directory.
func withName(name string, call func() error) error {
	if name == ".." || strings.Contains(name, "/") {
		return unix.EINVAL
	}
	return retry(call)
}

// withNames is withName for a call that takes two names.
func withNames(first, second string, call func() error) error {
	return withName(first, func() error { return withName(second, call) })
}

// Close closes the descriptor.
func (h Handle) Close() error { return unix.Close(int(h)) }

// ProcPath returns a path that leads to the open inode itself, even if that is a symbolic link.
func (h Handle) ProcPath() string { return "/proc/self/fd/" + strconv.Itoa(int(h)) }

// OSFile returns an os.File that takes over the descriptor.
func (h Handle) OSFile(name string) *os.File { return os.NewFile(uintptr(h), name) }

// Stat returns the attributes of the open inode.
func (h Handle) Stat() (st unix.Stat_t, err error) {
	err = retry(func() error { return unix.Fstat(int(h), &st) })
	return st, err
}

// Lstat returns the attributes of a name.
func (h Handle) Lstat(name string) (st unix.Stat_t, err error) {
	err = withName(name, func() error { return unix.Fstatat(int(h), name, &st, unix.AT_SYMLINK_NOFOLLOW) })
	return st, err
}

// Names lists the directory, in no particular order.
func (h Handle) Names() ([]string, error) {
	d, err := os.Open(h.ProcPath() + "/.")
	if err != nil {
		return nil, err
	}
	names, err := d.Readdirnames(-1)
	return names, errors.Join(err, d.Close())
}

// Open opens a name. A symbolic link is an error, unless flags has O_PATH, which opens the link itself.
func (h Handle) Open(name string, flags int, mode uint32) (Handle, error) {
	fd := -1
	err := withName(name, func() (err error) {
		fd, err = unix.Openat(int(h), name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, mode)
		return err
	})
	return Handle(fd), err
}

// Create makes a regular file with mode 0600 and opens it for writing. The name must be free.
func (h Handle) Create(name string) (Handle, error) {
	return h.Open(name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, 0o600)
}

// OpenRegular opens an existing regular file for writing. It checks the type first, because a device would lead the
// writes elsewhere, and merely opening one can have effects.
func (h Handle) OpenRegular(name string, flags int) (Handle, error) {
	inode, err := h.Open(name, unix.O_PATH, 0)
	if err != nil {
		return -1, err
	}
	defer inode.Close()
	if st, err := inode.Stat(); err != nil {
		return -1, err
	} else if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return -1, ErrNotRegular
	}
	fd := -1
	err = retry(func() (err error) {
		fd, err = unix.Open(inode.ProcPath(), flags|unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		return err
	})
	return Handle(fd), err
}

// Rules change how OpenPath resolves a path. Without any, a symbolic link is ELOOP, and a path that is absolute or
// climbs above the directory is EXDEV.
type Rules int

const (
	// AsRoot treats the directory as a chroot would: "/" and its own ".." lead to the directory.
	AsRoot Rules = 1 << iota
	// FollowLinks follows symbolic links, whose targets are confined like the path.
	FollowLinks
	// SameMount refuses to cross a mount point, with EXDEV.
	SameMount
)

// OpenPath opens an existing path below the directory, in one system call.
func (h Handle) OpenPath(path string, flags int, rules Rules) (Handle, error) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_BENEATH}
	if rules&AsRoot != 0 {
		how.Resolve = unix.RESOLVE_IN_ROOT
	}
	if rules&FollowLinks == 0 {
		how.Resolve |= unix.RESOLVE_NO_SYMLINKS
	}
	if rules&SameMount != 0 {
		how.Resolve |= unix.RESOLVE_NO_XDEV
	}
	fd := -1
	err := retry(func() (err error) {
		fd, err = unix.Openat2(int(h), path, &how)
		return err
	})
	return Handle(fd), err
}

// Mkdir makes a directory.
func (h Handle) Mkdir(name string, mode uint32) error {
	return withName(name, func() error { return unix.Mkdirat(int(h), name, mode) })
}

// Mknod makes an empty file, a pipe, a socket or a device. mode includes the type.
func (h Handle) Mknod(name string, mode uint32, device int) error {
	return withName(name, func() error { return unix.Mknodat(int(h), name, mode, device) })
}

// Symlink makes a symbolic link, whose target may be any text.
func (h Handle) Symlink(target, name string) error {
	return withName(name, func() error { return unix.Symlinkat(target, int(h), name) })
}

// Link gives the file with that name another name, in the directory to.
func (h Handle) Link(name string, to Handle, newName string) error {
	return withNames(name, newName, func() error { return unix.Linkat(int(h), name, int(to), newName, 0) })
}

// Rename moves a file to a name that must be free.
func (h Handle) Rename(name string, to Handle, newName string) error {
	return withNames(name, newName, func() error { return unix.Renameat2(int(h), name, int(to), newName, unix.RENAME_NOREPLACE) })
}

// RenameOver moves a file, and replaces whatever has the new name.
func (h Handle) RenameOver(name string, to Handle, newName string) error {
	return withNames(name, newName, func() error { return unix.Renameat(int(h), name, int(to), newName) })
}

// Unlink removes a name that is not a directory.
func (h Handle) Unlink(name string) error {
	return withName(name, func() error { return unix.Unlinkat(int(h), name, 0) })
}

// Rmdir removes an empty directory.
func (h Handle) Rmdir(name string) error {
	return withName(name, func() error { return unix.Unlinkat(int(h), name, unix.AT_REMOVEDIR) })
}
