package wasi

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	wfs "github.com/tetratelabs/wazero/experimental/sys"
	"github.com/tetratelabs/wazero/experimental/sysfs"
	"github.com/tetratelabs/wazero/sys"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

// dirFS is a directory from which no path leads out; wazero's own follows symbolic links anywhere. The kernel resolves
// each path beneath the directory, and wazero then operates on the resulting descriptor.
type dirFS struct {
	wfs.UnimplementedFS
	root     int
	readOnly bool
	top      bool   // of the shared file system, so it contains statusDir
	fds      wfs.FS // /proc/self/fd
}

// statusDir leads to every node's disks and to the user's other jobs. It is not a mount, so the kernel would enter it.
const statusDir = "@"

func hasElement(path, name string) bool { return slices.Contains(strings.Split(path, "/"), name) }

// isProgram reports whether a file can run natively. A module may neither write such a file nor give it a module's
// name, or the same command would run without a sandbox the next time. WASI cannot set an execute bit.
func isProgram(mode fs.FileMode) bool { return mode.IsRegular() && mode&0o111 != 0 }

func namesModule(name string) bool {
	return strings.HasSuffix(strings.TrimRight(name, "/"), jobapi.WasmSuffix)
}

func openDir(dir string, readOnly bool) (*dirFS, error) {
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("open the working directory", err)
	}
	err = signals.Retry(func() error {
		return unix.Fstatat(root, statusDir+"/nodes", new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW)
	})
	return &dirFS{root: root, readOnly: readOnly, top: err != unix.ENOENT && err != unix.ENOTDIR, fds: sysfs.DirFS("/proc/self/fd")}, nil
}

// maxRetries bounds the repeats of a lookup with "..", which fails if anything on the machine is renamed meanwhile.
const maxRetries = 100

// resolve also refuses other mounts, such as /proc.
func (d *dirFS) resolve(name string, flags int) (fd int, _ wfs.Errno) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS | unix.RESOLVE_NO_XDEV}
	if d.top {
		if hasElement(name, statusDir) {
			return -1, wfs.EPERM
		}
		how.Resolve |= unix.RESOLVE_NO_SYMLINKS // any link may lead there
	}
	if flags&unix.O_CREAT != 0 {
		how.Mode = 0o666 // WASI has no modes, so the umask decides
	}
	var err error = unix.EAGAIN
	for i := 0; err == unix.EAGAIN && i < maxRetries; i++ {
		err = signals.Retry(func() (err error) {
			fd, err = unix.Openat2(d.root, "./"+name, &how)
			return err
		})
	}
	if err == unix.EXDEV {
		return -1, wfs.EPERM
	}
	return fd, wfs.UnwrapOSError(err)
}

// on calls f with the name in d.fds of the file that a path leads to.
func (d *dirFS) on(name string, flags int, f func(string) wfs.Errno) wfs.Errno {
	fd, errno := d.resolve(name, unix.O_PATH|flags)
	if errno != 0 {
		return errno
	}
	defer unix.Close(fd)
	return f(strconv.Itoa(fd))
}

// entry is like on for a call that does not follow the path's last element.
func (d *dirFS) entry(name string, f func(string) wfs.Errno) wfs.Errno {
	dir, base := path.Split(strings.TrimRight(name, "/")) // with the slash, some calls would follow a link
	if base == "" || base == ".." || d.top && base == statusDir {
		return wfs.EPERM
	}
	if strings.HasSuffix(name, "/") {
		if _, errno := d.Stat(name); errno == wfs.ENOTDIR {
			return errno
		}
	}
	return d.on(dir, unix.O_DIRECTORY, func(dir string) wfs.Errno { return f(dir + "/" + base) })
}

// change is entry for a call that writes.
func (d *dirFS) change(name string, f func(string) wfs.Errno) wfs.Errno {
	if d.readOnly {
		return wfs.EROFS
	}
	return d.entry(name, f)
}

// file keeps the descriptor through which wazero reopens it.
type file struct {
	wfs.File
	pinned   *os.File
	readOnly bool
}

func (f *file) Close() wfs.Errno {
	defer f.pinned.Close() // the first close gets the errors of delayed writes
	return f.File.Close()
}

func (f *file) Utimens(atime, mtime int64) wfs.Errno {
	if f.readOnly {
		return wfs.EROFS
	}
	return f.File.Utimens(atime, mtime)
}

func (d *dirFS) OpenFile(name string, flag wfs.Oflag, _ fs.FileMode) (wfs.File, wfs.Errno) {
	if d.readOnly && flag&(wfs.O_RDWR|wfs.O_WRONLY|wfs.O_CREAT|wfs.O_TRUNC) != 0 {
		return nil, wfs.EROFS
	}
	follow := 0
	if flag&wfs.O_NOFOLLOW != 0 {
		follow = unix.O_NOFOLLOW
	}
	fd, errno := d.resolve(name, unix.O_PATH|follow)
	switch exclusive := flag&wfs.O_EXCL != 0; {
	case flag&wfs.O_CREAT == 0:
	case errno == 0 && exclusive:
		unix.Close(fd)
		errno = wfs.EEXIST
	case exclusive:
		fd, errno = d.resolve(name, unix.O_CREAT|unix.O_EXCL)
	case errno == wfs.ENOENT:
		fd, errno = d.resolve(name, unix.O_CREAT|follow)
	}
	if errno != 0 {
		return nil, errno
	}
	if flag&(wfs.O_RDWR|wfs.O_WRONLY|wfs.O_TRUNC) != 0 {
		if st, errno := d.fds.Stat(strconv.Itoa(fd)); errno != 0 || isProgram(st.Mode) {
			unix.Close(fd)
			return nil, cmp.Or(errno, wfs.EPERM)
		}
	}
	f, errno := d.fds.OpenFile(strconv.Itoa(fd), flag&^(wfs.O_CREAT|wfs.O_EXCL|wfs.O_NOFOLLOW), 0)
	if errno != 0 {
		unix.Close(fd)
		return nil, errno
	}
	return &file{f, os.NewFile(uintptr(fd), name), d.readOnly}, 0
}

func (d *dirFS) stat(name string, flags int) (st sys.Stat_t, errno wfs.Errno) {
	errno = d.on(name, flags, func(name string) (errno wfs.Errno) {
		st, errno = d.fds.Stat(name)
		return errno
	})
	return st, errno
}

func (d *dirFS) Stat(name string) (sys.Stat_t, wfs.Errno)  { return d.stat(name, 0) }
func (d *dirFS) Lstat(name string) (sys.Stat_t, wfs.Errno) { return d.stat(name, unix.O_NOFOLLOW) }
func (d *dirFS) Rmdir(name string) wfs.Errno               { return d.change(name, d.fds.Rmdir) }
func (d *dirFS) Unlink(name string) wfs.Errno              { return d.change(name, d.fds.Unlink) }

func (d *dirFS) Mkdir(name string, _ fs.FileMode) wfs.Errno {
	return d.change(name, func(name string) wfs.Errno { return d.fds.Mkdir(name, 0o777) })
}

func (d *dirFS) both(from, to string, f func(from, to string) wfs.Errno) wfs.Errno {
	return d.change(from, func(from string) wfs.Errno {
		if namesModule(to) {
			if st, errno := d.fds.Lstat(from); errno != 0 || isProgram(st.Mode) || st.Mode&fs.ModeSymlink != 0 {
				return cmp.Or(errno, wfs.EPERM)
			}
		}
		return d.change(to, func(to string) wfs.Errno { return f(from, to) })
	})
}

func (d *dirFS) Rename(from, to string) wfs.Errno { return d.both(from, to, d.fds.Rename) }
func (d *dirFS) Link(from, to string) wfs.Errno   { return d.both(from, to, d.fds.Link) }

// Symlink creates only links that lead downwards, wherever they are moved. Other programs follow them without limits,
// as the queue does for the next task's output.
func (d *dirFS) Symlink(target, name string) wfs.Errno {
	if path.IsAbs(target) || hasElement(target, "..") || hasElement(target, statusDir) || namesModule(name) {
		return wfs.EPERM
	}
	return d.change(name, func(name string) wfs.Errno { return d.fds.Symlink(target, name) })
}

func (d *dirFS) Readlink(name string) (target string, errno wfs.Errno) {
	errno = d.entry(name, func(name string) (errno wfs.Errno) {
		target, errno = d.fds.Readlink(name)
		return errno
	})
	return target, errno
}

func (d *dirFS) Utimens(name string, atime, mtime int64) wfs.Errno {
	if d.readOnly {
		return wfs.EROFS
	}
	return d.on(name, 0, func(name string) wfs.Errno { return d.fds.Utimens(name, atime, mtime) })
}
