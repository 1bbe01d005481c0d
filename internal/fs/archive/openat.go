package archive

import (
	"errors"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// staleTries is how many times in a row a name may be said to be stale before that is believed.
const staleTries = 10

// again does what a name is looked up for. The answer is ESTALE if this node ceased to know the name for certain
// while it was looked up; then the next one, or the one after that, is right. For a path the kernel asks again
// by itself, but for a name in an open directory once only.
func again(f func() error) error {
	for try := 1; ; try++ {
		if err := f(); !errors.Is(err, unix.ESTALE) || try == staleTries {
			return err
		}
	}
}

// at names a file below an open directory.
func at(dir int, name string) string { return "/proc/self/fd/" + strconv.Itoa(dir) + "/" + name }

// openAt opens a file in a directory, which is no symbolic link.
func openAt(dir int, name string, flags int, mode uint32) (fd int, err error) {
	err = again(func() error {
		fd, err = unix.Openat(dir, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, mode)
		return err
	})
	return fd, err
}

// openRegular opens an existing file for writing. It checks the type first, because a forged backup
// could create a device and then write to it.
func openRegular(dir int, name string, flags int) (fd int, err error) {
	path, err := openAt(dir, name, unix.O_PATH, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(path)
	var st unix.Stat_t
	if err := unix.Fstat(path, &st); err != nil {
		return -1, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return -1, errs.E(errs.Exists, "", "", "a file of another type has that name")
	}
	err = again(func() error {
		fd, err = unix.Open("/proc/self/fd/"+strconv.Itoa(path), flags|unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		return err
	})
	return fd, err
}

func mkdirAt(dir int, name string, mode uint32) error {
	return again(func() error { return unix.Mkdirat(dir, name, mode) })
}

// renameAt moves a file to where nothing is yet.
func renameAt(from int, name string, to int, as string) error {
	return again(func() error { return unix.Renameat2(from, name, to, as, unix.RENAME_NOREPLACE) })
}

// moveDir is renameAt for what may be a directory named .snapshot. A volume's root answers to that name though it
// does not list it, and only a plain rename puts a real directory there.
func moveDir(from int, name string, to int, as string) error {
	err := renameAt(from, name, to, as)
	if err != unix.EEXIST {
		return err
	}
	if names, lerr := namesIn(to); lerr != nil || slices.Contains(names, as) {
		return errors.Join(err, lerr)
	}
	return again(func() error { return unix.Renameat(from, name, to, as) })
}

func linkAt(from int, name string, to int, as string) error {
	return again(func() error { return unix.Linkat(from, name, to, as, 0) })
}

// volumeOf returns the volume of an open file. All have one device number: the inode's says it.
func volumeOf(fd int) (ids.Volume, error) {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return ids.Inode(st.Ino).Shown().Volume(), err
}

// mayBeVolume is false on a local disk, whose large inode numbers only look like those of volumes.
func mayBeVolume(fd int) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(fd, &fs) != nil || fs.Type == unix.FUSE_SUPER_MAGIC
}

// errOther is the error of what would lead into another volume, or remove one.
var errOther = errs.E(errs.Busy, "", "", "another volume is mounted there").WithRemedy("move or delete that volume: unum volume list")

// into opens a directory below another one. Symbolic links lead nowhere, and nothing leads into another volume.
func into(dir int, name string) (int, error) {
	fd, err := openAt(dir, name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return fd, err
	}
	up, err := volumeOf(dir)
	if err == nil {
		var v ids.Volume
		if v, err = volumeOf(fd); err == nil && v != up && mayBeVolume(fd) {
			err = errOther
		}
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// removeAll removes a file, or a directory with all that is in it; but no other volume, nor what is in one.
func removeAll(dir int, name string) error {
	err := again(func() error { return unix.Unlinkat(dir, name, 0) })
	if err == unix.ENOENT {
		return nil
	}
	if err != unix.EISDIR && err != unix.EPERM {
		return err
	}
	fd, err := into(dir, name)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for { // a listing may end early while names go
		names, err := namesIn(fd)
		if err != nil {
			return err
		}
		if len(names) == 0 {
			break
		}
		for _, n := range names {
			if err := removeAll(fd, n); err != nil {
				return err
			}
		}
	}
	return again(func() error { return unix.Unlinkat(dir, name, unix.AT_REMOVEDIR) })
}
