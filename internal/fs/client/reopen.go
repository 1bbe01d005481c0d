package client

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// errand is a request that a thread of this process makes to its own mount. No other request waits for it, so
// unlike fusefs's Refresh it may queue normally.
type errand struct {
	// Reopen: a name in the root that leads to ino, for this thread only and until it is spent.
	name  string
	ino   ids.Inode
	spent atomic.Bool

	file atomic.Pointer[openFile] // identify: through which a lock was asked for
}

// errands are those under way.
type errands struct {
	n  atomic.Int32
	by sync.Map // thread, as a request has it: *errand
}

// begin makes the caller's requests those of e until end is called.
func (es *errands) begin(e *errand) (end func()) {
	runtime.LockOSThread()
	thread := uint32(unix.Gettid())
	es.by.Store(thread, e)
	es.n.Add(1)
	return func() {
		es.n.Add(-1)
		es.by.Delete(thread)
		runtime.UnlockOSThread()
	}
}

// of returns the errand that a request comes of; nil if it is a program's.
func (es *errands) of(req vfs.Request) *errand {
	if es.n.Load() == 0 {
		return nil
	}
	v, _ := es.by.Load(req.Pid)
	e, _ := v.(*errand)
	return e
}

// Reopen opens a regular file by inode number for an arriving job, through the mount at the given path. The file
// may have no name if another node has it open; the volume then keeps it for this node too. The kernel sees a
// removed file: /proc shows MOUNT/.unum-moved-RANDOM (deleted). The result is meant to be reopened through /proc,
// and closing it releases no fcntl locks.
func (t *Tree) Reopen(ctx context.Context, mount string, ino ids.Inode, write bool) (*os.File, error) {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	subject := fmt.Sprintf("inode %d", ino)
	if ino = numbered(ino); ino == 0 || ino >= ids.Synthetic {
		return nil, errs.E(errs.Invalid, "open a removed file", subject, "not a file in a volume")
	}
	f, err := on(t, ctx, ino, func(c *Client) (*os.File, error) {
		in, unpin := c.inodes.pin(ino)
		defer unpin()
		epoch, release, err := c.leases.keepOpen(ctx, in)
		defer release()
		if err != nil {
			return nil, err
		}
		n, flags := need{mode: server.Read, once: true}, unix.O_RDONLY
		if write {
			n, flags = need{mode: server.Write}, unix.O_RDWR
		}
		if _, err := c.leases.ensure(ctx, in, n, nil); err != nil { // beforehand, because the kernel locks the root during the lookup
			return nil, err
		}
		f, err := t.openNameless(mount, ino, flags)
		if err == nil && c.sess.Epoch() != epoch { // the session for which it was kept has ended
			f.Close()
			return nil, session.LostError()
		}
		return f, err
	})
	return f, errs.Wrap(err, "open a removed file", subject)
}

// keepOpen counts a file as open until release is called, which is required after an error too. The volume
// keeps the file for the session of the returned epoch.
func (lh *leaseHolder) keepOpen(ctx context.Context, in *inode) (epoch uint64, release func(), err error) {
	in.mu.Lock()
	if err := in.awaitClosed(ctx); err != nil {
		in.mu.Unlock()
		return 0, func() {}, err
	}
	in.open.count++
	in.mu.Unlock()
	_, s, err := session.Ask[server.Empty](ctx, lh.sess, server.MethodKeep, func(k server.Caller) any { return server.InodeRequest{Caller: k, Ino: in.ino} })
	in.mu.Lock()
	defer in.mu.Unlock()
	in.enterEpoch(lh.sess.Epoch())
	in.open.reported = true // even if the reply was lost
	if err == nil {
		in.open.kept = in.hold.Epoch() == s.Epoch
		in.dead = false // this node may have removed its last name, while only the other had it open
	}
	return s.Epoch, func() { lh.closeInode(in, false, nil) }, err
}

// openNameless has the kernel open an inode by a name that is gone afterwards. A file handle would need none,
// but /proc would show the file as "/", or by another of its names.
func (t *Tree) openNameless(mount string, ino ids.Inode, flags int) (*os.File, error) {
	e := errand{name: ".unum-moved-" + rand.Text(), ino: ino}
	defer t.errands.begin(&e)()
	again := func(f func() (int, error)) (fd int, err error) {
		for err = unix.EINTR; err == unix.EINTR; {
			fd, err = f()
		}
		return fd, err
	}
	root, err := again(func() (int, error) { return unix.Open(mount, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return nil, err
	}
	defer unix.Close(root)
	fd, err := again(func() (int, error) { return unix.Openat(root, e.name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0) })
	if err != nil {
		return nil, err
	}
	e.spent.Store(true) // the kernel asks again, and takes the name for removed
	if _, err := again(func() (int, error) { return 0, unix.Fstatat(root, e.name, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW) }); err != unix.ENOENT {
		unix.Close(fd)
		return nil, errs.E(errs.IO, "", "", "the kernel still caches the temporary name used to open the file: %v", err)
	}
	return os.NewFile(uintptr(fd), filepath.Join(mount, e.name)), nil
}

// lookupNameless resolves an errand's name. The reply has no cache timeout, so any other use causes a new lookup.
func (t *Tree) lookupNameless(ctx context.Context, req vfs.Request, e *errand) (vfs.Entry, error) {
	if e.spent.Load() {
		return vfs.Entry{}, errs.NotFound.Err()
	}
	return looked(t, ctx, e.ino, func(ctx context.Context, c *Client) (vfs.Entry, error) {
		ctx, cancel := opctx.Bounded(ctx)
		defer cancel()
		return c.names.entry(ctx, req, nil, "", e.ino)
	})
}
