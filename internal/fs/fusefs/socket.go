package fusefs

import (
	"fmt"
	"path/filepath"
	"strconv"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The kernel finds a Unix socket by its inode, and bind(2) attaches a socket to whichever inode its MKNOD returns.
// So this process can bind to an existing inode: it binds a name in trialNode, which is the inode's number.

// Bind attaches the Unix socket fd to ino, an existing socket file. If the kernel has evicted trialNode, Bind waits
// for the lock of the root directory, so a handler must not wait for it without a limit. Errors are errnos.
func (m *Mount) Bind(fd int, ino ids.Inode) error {
	defer m.asOwn()()
	dir, err := unix.Open(filepath.Join(m.cfg.Dir, absentName), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	return unix.Bind(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/%d", dir, uint64(ino))})
}

// OpenPath returns an O_PATH descriptor of an inode. Errors are errnos.
func (m *Mount) OpenPath(ino ids.Inode) (int, error) {
	defer m.asOwn()()
	return m.openInode(ino)
}

// binding reports whether the request is for a name of Bind.
func (w *worker) binding(node uint64, name string) bool {
	return node == trialNode && w.req.own && name != absentName
}

// bound answers the MKNOD of Bind.
func (w *worker) bound(name string, out *fuse.EntryOut) fuse.Status {
	ino, err := strconv.ParseUint(name, 10, 64)
	if err != nil {
		return fuse.EINVAL
	}
	e, err := w.m.cfg.Tree.Lookup(w.req, vfs.Request{}, ids.Inode(ino), ".")
	return w.entry(out, &e, err)
}
