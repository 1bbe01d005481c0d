package memcluster

import (
	"context"
	"math"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Mount is the file system as the programs of one machine see it. Paths are relative to its root. Each error is an
// *os.SyscallError with a syscall.Errno. After a power loss, all calls fail with EIO.
type Mount struct {
	requests atomic.Uint64 // also numbers the owners of locks
	ended    chan struct{}
	// TakesOver makes all requests those of a gateway that has taken a floating address.
	TakesOver atomic.Bool

	mu      sync.Mutex
	daemon  *daemon
	changed chan struct{} // closed and replaced with daemon
}

func newMount() *Mount { return &Mount{ended: make(chan struct{}), changed: make(chan struct{})} }

// Ended is closed when the machine loses power.
func (m *Mount) Ended() <-chan struct{} { return m.ended }

func (m *Mount) end() { close(m.ended) }

func (m *Mount) attach(d *daemon) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.changed)
	m.daemon, m.changed = d, make(chan struct{})
}

// awaitDaemon returns nil if the machine has lost power.
func (m *Mount) awaitDaemon() *daemon {
	for {
		m.mu.Lock()
		d, changed := m.daemon, m.changed
		m.mu.Unlock()
		if d != nil {
			return d
		}
		select {
		case <-changed:
		case <-m.ended:
			return nil
		}
	}
}

// request is one request of the kernel. A killed daemon may still be executing it beside the next, so it must not
// change what it has captured.
type request[R any] func(context.Context, vfs.Tree, vfs.Request) (R, error)

// send has one daemon after the other execute a request, until one answers.
func send[R any](m *Mount, r request[R]) (R, error) {
	type reply struct {
		value R
		err   error
	}
	unique := m.requests.Add(1)
	for resent := false; ; resent = true {
		d := m.awaitDaemon()
		if d == nil {
			return *new(R), syscall.EIO
		}
		replies := make(chan reply, 1)
		go func() {
			req, answered := d.memory.Request(unique, resent)
			ctx := d.ctx
			if m.TakesOver.Load() {
				ctx = vfs.TakingOver(ctx, math.MaxInt64)
			}
			value, err := r(ctx, d.node.Files(), req)
			answered()
			replies <- reply{value, err}
		}()
		select {
		case a := <-replies:
			if errno := errs.Errno(a.err); errno == syscall.EIO {
				d.cluster.Logf("a program on %v gets EIO: %v", d.sockets.host, a.err)
			}
			return a.value, a.err
		case <-d.dead:
		}
	}
}

// sendPlain is send for a request without a result.
func sendPlain(m *Mount, r func(context.Context, vfs.Tree, vfs.Request) error) error {
	_, err := send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (struct{}, error) {
		return struct{}{}, r(ctx, t, req)
	})
	return err
}

// sendForEntry is send for a request that finds or makes an inode. The kernel never forgets it.
func sendForEntry(m *Mount, r request[vfs.Entry]) (meta.Attr, error) {
	return send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (meta.Attr, error) {
		e, err := r(ctx, t, req)
		if err != nil {
			e = vfs.Entry{}
		}
		t.Replied(vfs.OpOther, e.Attr.Ino)
		return e.Attr, err
	})
}

func syscallError(name string, err error) error {
	if err == nil {
		return nil
	}
	return os.NewSyscallError(name, errs.Errno(err))
}

func (m *Mount) lookup(dir ids.Inode, name string) (meta.Attr, error) {
	return sendForEntry(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (vfs.Entry, error) {
		return t.Lookup(ctx, req, dir, name)
	})
}

// walk resolves a path.
func (m *Mount) walk(name string) (a meta.Attr, err error) {
	a.Ino = ids.RootInode
	for part := range strings.SplitSeq(name, "/") {
		if part != "." && err == nil {
			a, err = m.lookup(a.Ino, part)
		}
	}
	return a, err
}

// inParent calls f with the directory and the last name of a path.
func (m *Mount) inParent(name string, f func(dir ids.Inode, name string) error) error {
	dir, err := m.walk(path.Dir(name))
	if err != nil {
		return err
	}
	return f(dir.Ino, path.Base(name))
}

// Stat is stat(2).
func (m *Mount) Stat(name string) (meta.Attr, error) {
	a, err := m.walk(name)
	return a, syscallError("stat", err)
}

// MkdirAll makes the directories of a path that do not exist.
func (m *Mount) MkdirAll(name string) error {
	dir := ids.RootInode
	for part := range strings.SplitSeq(name, "/") {
		parent := dir
		a, err := m.lookup(parent, part)
		if errs.Has(err, errs.NotFound) {
			a, err = sendForEntry(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (vfs.Entry, error) {
				return t.Mkdir(ctx, req, parent, part, 0o777)
			})
		}
		if errs.Has(err, errs.Exists) {
			a, err = m.lookup(parent, part)
		}
		if dir = a.Ino; err != nil {
			return syscallError("mkdir", err)
		}
	}
	return nil
}

// Unlink is unlink(2).
func (m *Mount) Unlink(name string) error {
	return syscallError("unlink", m.inParent(name, func(dir ids.Inode, name string) error {
		return sendPlain(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) error { return t.Unlink(ctx, req, dir, name) })
	}))
}

// Rename is rename(2).
func (m *Mount) Rename(from, to string) error {
	return syscallError("rename", m.inParent(from, func(dir ids.Inode, name string) error {
		return m.inParent(to, func(toDir ids.Inode, toName string) error {
			return sendPlain(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
				return t.Rename(ctx, req, dir, name, toDir, toName, 0)
			})
		})
	}))
}

// Link gives a file that Stat has found another name.
func (m *Mount) Link(ino ids.Inode, to string) error {
	return syscallError("link", m.inParent(to, func(dir ids.Inode, name string) error {
		return sendPlain(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
			defer t.Replied(vfs.OpOther, ino)
			_, err := t.Link(ctx, req, ino, dir, name)
			return err
		})
	}))
}

// ReadDir lists a directory.
func (m *Mount) ReadDir(name string) ([]meta.Dirent, error) {
	dir, err := m.walk(name)
	if err != nil {
		return nil, syscallError("open", err)
	}
	o, err := send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (vfs.Opened, error) {
		return t.OpenDir(ctx, req, dir.Ino, syscall.O_RDONLY)
	})
	if err != nil {
		return nil, syscallError("open", err)
	}
	defer sendPlain(m, func(_ context.Context, t vfs.Tree, _ vfs.Request) error { t.ReleaseDir(dir.Ino, o.Handle); return nil })
	all, err := send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (all []meta.Dirent, err error) {
		defer t.Replied(vfs.OpOther, dir.Ino)
		err = t.ReadDir(ctx, req, dir.Ino, o.Handle, 0, false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool {
			all = append(all, d)
			return true
		})
		return all, err
	})
	return all, syscallError("getdents", err)
}
