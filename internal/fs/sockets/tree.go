package sockets

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// maxLookups bounds how often a lookup starts again because another node has replaced the socket file.
const maxLookups = 3

// tree is the top layer of the mount, so it sees local IDs.
type tree struct {
	vfs.Tree
	s *Service
}

// Layer returns the Tree that the mount must serve.
func (s *Service) Layer(below vfs.Tree) vfs.Tree { return &tree{below, s} }

// isSocket reports whether a is a socket file in a volume.
func isSocket(a *meta.Attr) bool { return a.Mode&unix.S_IFMT == unix.S_IFSOCK && a.Ino < ids.Synthetic }

// mayBridge reports whether a is a socket file that is not known to be this node's.
func (t *tree) mayBridge(a *meta.Attr) bool {
	if !isSocket(a) {
		return false
	}
	o, known := t.s.cachedOrigin(a)
	return !known || !t.s.local(o)
}

// release takes back an entry that the kernel will not get.
func release(t vfs.Tree, e *vfs.Entry) {
	t.Forget(e.Node(), 1)
	t.Replied(vfs.OpOther, e.Node())
}

// Mknod records the origin of a socket file before bind(2) returns.
func (t *tree) Mknod(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	e, err := t.Tree.Mknod(ctx, req, dir, name, mode, rdev)
	if err != nil || !isSocket(&e.Attr) {
		return e, err
	}
	release(t.Tree, &e)
	ctx = context.WithoutCancel(ctx) // the file exists, so a signal must not fail the call
	if err = t.s.setOrigin(ctx, &e.Attr, origin{Node: t.s.cfg.RPC.Self()}); err == nil {
		e, err = t.Tree.Lookup(ctx, vfs.Request{}, e.Attr.Ino, ".")
	}
	if unlessAbsent(err) != nil { // other nodes would take the socket for stale
		_ = t.Tree.Unlink(ctx, vfs.Request{}, dir, name) // the first error says why this may fail too
	}
	e.Named = 0
	return e, err
}

// Lookup opens or closes the bridge of another node's socket, because a connect(2) may follow.
func (t *tree) Lookup(ctx context.Context, req vfs.Request, dir ids.Inode, name string) (vfs.Entry, error) {
	e, err := t.Tree.Lookup(ctx, req, dir, name)
	var prepared ids.Inode
	for try := 0; err == nil && t.mayBridge(&e.Attr); try++ {
		if e.Named = 0; e.Attr.Ino == prepared || try == maxLookups || name == "." || ownThread(req.Pid) {
			break
		}
		release(t.Tree, &e)
		req.Waits()
		if err := t.s.prepare(ctx, &e.Attr, req.Uid); err != nil {
			return vfs.Entry{}, err
		}
		prepared = e.Attr.Ino
		e, err = t.Tree.Lookup(ctx, req, dir, name)
	}
	return e, err
}

// ownThread reports whether the daemon is the caller. Its probe of a forwarding socket could otherwise cause another.
func ownThread(tid uint32) bool { return tid != 0 && unix.Tgkill(os.Getpid(), int(tid), 0) == nil }

// Link keeps the new name of another node's socket out of the kernel's cache.
func (t *tree) Link(ctx context.Context, req vfs.Request, ino, dir ids.Inode, name string) (vfs.Entry, error) {
	e, err := t.Tree.Link(ctx, req, ino, dir, name)
	if t.mayBridge(&e.Attr) {
		e.Named = 0
	}
	return e, err
}

// ReadDir does the same for listed names.
func (t *tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, handle, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	return t.Tree.ReadDir(ctx, req, dir, handle, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
		if e != nil && t.mayBridge(&e.Attr) {
			e = new(*e)
			e.Named = 0
		}
		return emit(d, next, e)
	})
}
