package fusefs

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A read through the kernel's pages goes by the size that the kernel has. When
// the promise is over the kernel asks for the attributes first; but it drops the
// answer if the inode was invalidated, written or answered for since it asked,
// and reads on with the size it had, which may be of long ago. Neither side is
// told. So a Tree that is asked for attributes while it is not sure of the
// kernel's size has the kernel ask anew (Refresh) before it answers.

// own is the set of threads of this process that use the mount in Refresh. What
// they ask for is let through, and the Tree can tell it (vfs.Request.Reentrant).
type own struct {
	n       atomic.Int32
	threads sync.Map // uint32, as a request's header has it
}

// has is asked of every request.
func (o *own) has(tid uint32) bool {
	if o.n.Load() == 0 {
		return false
	}
	_, ok := o.threads.Load(tid)
	return ok
}

// refreshAgain is the pause before the kernel is made to ask again; it doubles up
// to refreshMost. While a file is being cut or made longer the kernel drops all
// answers, and that may wait for another node.
const refreshAgain, refreshMost = 100 * time.Microsecond, 20 * time.Millisecond

// handleType is what the kernel calls the file handles of FUSE: node id, in two
// halves, and generation.
const handleType = 0x81

// Refresh has the kernel ask for the attributes of ino, a regular file that it
// knows, and take the answer. It returns what the Tree gave since Refresh was called
// and the kernel goes by: size, mode and owners. A GetAttr may call it, but nothing that
// a reentrant request waits for, and no change of the size: the kernel takes no answer
// before that is over.
func (m *Mount) Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	defer m.asOwn()()
	fd, err := m.openInode(ino)
	if err != nil {
		return meta.Attr{}, errs.Wrap(err, "refresh", m.cfg.Dir)
	}
	defer unix.Close(fd)
	for b := backoff.New(refreshAgain, refreshMost); ; {
		told, err := judged(fd, unix.AT_STATX_FORCE_SYNC)
		has, herr := judged(fd, unix.AT_STATX_DONT_SYNC)
		if err := errors.Join(err, herr); err != nil {
			return has, errs.Wrap(err, "refresh", m.cfg.Dir)
		}
		if told == has {
			return has, nil
		}
		if !b.Wait(ctx) { // this answer was dropped too
			return has, errs.E(errs.Timeout, "refresh", m.cfg.Dir, "the kernel did not accept the new attributes")
		}
	}
}

// asOwn marks what the caller asks of the mount as our own, until the function it returns is
// called.
func (m *Mount) asOwn() (end func()) {
	m.relieve(m.post.held.Load()) // the caller may be the listener
	runtime.LockOSThread()
	tid := uint32(unix.Gettid())
	m.own.threads.Store(tid, nil)
	m.own.n.Add(1)
	m.countOwnCall(tid, 1)
	return func() {
		m.countOwnCall(tid, -1)
		m.own.n.Add(-1)
		m.own.threads.Delete(tid)
		runtime.UnlockOSThread()
	}
}

// visits is how often Visit looks if the kernel is at work on the directories.
const visits = 5

// Visit has the kernel look up a name. If a directory is found that it knows by another name, it
// moves that, with all who work below.
func (m *Mount) Visit(dir ids.Inode, name string) error {
	defer m.asOwn()()
	fd, err := m.openInode(dir)
	if err != nil {
		return errs.Wrap(err, "visit", m.cfg.Dir)
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	for try := 1; ; try++ {
		if err = unix.Fstatat(fd, name, &st, unix.AT_SYMLINK_NOFOLLOW); err != unix.ESTALE && err != unix.EBUSY || try == visits {
			return errs.Wrap(err, "visit", m.cfg.Dir)
		}
		time.Sleep(time.Duration(try) * time.Millisecond)
	}
}

// listedSize is the room for one entry with attributes in a listing, if names average 100 bytes.
const listedSize = 256

// Warm makes the kernel list directories of up to so many entries, with attributes, so that programs need not ask
// for each name. It makes one request for each directory, which holds up to 5,000 names (25 before Linux 6.16).
func (m *Mount) Warm(dirs []ids.Inode, entries uint64) error {
	defer m.asOwn()()
	root, err := m.openRoot()
	if err != nil {
		return errs.Wrap(err, "list", m.cfg.Dir)
	}
	defer unix.Close(root)
	buf := m.buffers.get()
	defer m.buffers.put(buf)
	var failed error
	for _, dir := range dirs {
		fd, err := openHandle(root, dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOATIME)
		if err == nil {
			_, err = unix.Getdents(fd, buf[:min((entries+2)*listedSize, maxWrite)]) // the kernel allocates as much
			unix.Close(fd)
		}
		failed = cmp.Or(failed, err)
	}
	return errs.Wrap(failed, "list", m.cfg.Dir)
}

// judged returns those attributes of a file by which the kernel judges itself.
func judged(fd, how int) (meta.Attr, error) {
	var st unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|how, unix.STATX_BASIC_STATS, &st)
	return meta.Attr{Size: st.Size, Mode: uint32(st.Mode), Uid: st.Uid, Gid: st.Gid, Nlink: st.Nlink}, err
}

// openInode returns a descriptor that names an inode of the mount and opens
// nothing. No lookup is made: one would wait for the directory, and who has that
// locked may be waiting for us.
func (m *Mount) openInode(ino ids.Inode) (int, error) {
	root, err := m.openRoot()
	if err != nil {
		return -1, err
	}
	defer unix.Close(root)
	return openHandle(root, ino, unix.O_PATH)
}

func (m *Mount) openRoot() (int, error) {
	return unix.Open(m.cfg.Dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}

// openHandle opens an inode of the mount that root is in.
func openHandle(root int, ino ids.Inode, flags int) (int, error) {
	var h [12]byte
	binary.NativeEndian.PutUint32(h[:], uint32(ino>>32))
	binary.NativeEndian.PutUint32(h[4:], uint32(ino))
	return unix.OpenByHandleAt(root, unix.NewFileHandle(handleType, h[:]), flags|unix.O_CLOEXEC)
}

// NodeOf returns the node ID of a file in a FUSE mount, or 0. For a link in /proc/PID/fd it causes no request.
func NodeOf(dir int, name string) ids.Inode {
	h, _, err := unix.NameToHandleAt(dir, name, unix.AT_SYMLINK_FOLLOW)
	if err != nil || h.Type() != handleType || h.Size() < 8 {
		return 0
	}
	return ids.Inode(binary.NativeEndian.Uint32(h.Bytes()))<<32 | ids.Inode(binary.NativeEndian.Uint32(h.Bytes()[4:]))
}
