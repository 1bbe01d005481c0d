package sockets

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// LiveFunc reports whether a server may be listening on the socket file with this number and time of birth.
type LiveFunc func(ctx context.Context, ino ids.Inode, born int64) (bool, error)

// Live is the LiveFunc of a storage node. Its arguments need not be trusted.
func (s *Service) Live(ctx context.Context, ino ids.Inode, born int64) (bool, error) {
	a, err := s.cfg.Committed(ctx, ino) // a lease on a number that is still unused would harm the node that has reserved it
	if err != nil || !isSocket(&a) || a.Btime != born {
		return false, unlessAbsent(err)
	}
	o, err := s.originOf(ctx, &a)
	if err != nil {
		return false, unlessAbsent(err)
	}
	owner := s.cfg.Accounts.Map().ToLocal.IDs(idmap.IDs{UID: a.Uid, GID: a.Gid})
	return !s.stale(ctx, &bridge{ino: ino, origin: o, owner: owner}), nil
}

// Guard returns a layer for a mount without bridges, where a live server's socket refuses connections like a stale one.
// Programs then replace it whatever the error, so the layer refuses that with EBUSY.
func Guard(below vfs.Tree, live LiveFunc) vfs.Tree { return &guard{below, live} }

type guard struct {
	vfs.Tree
	live LiveFunc
}

// check fails if a name leads to the socket of a live server.
func (g *guard) check(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	e, err := g.Tree.Lookup(ctx, vfs.Request{}, dir, name)
	var a meta.Attr
	if err == nil {
		a = e.Attr
		release(g.Tree, &e)
	}
	if err != nil || a.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return unlessAbsent(err)
	}
	req.Waits()
	live, err := g.live(ctx, a.Ino, a.Btime)
	if live {
		return errs.Busy.Err()
	}
	return err
}

// Unlink refuses to remove a live server's socket.
func (g *guard) Unlink(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	if err := g.check(ctx, req, dir, name); err != nil {
		return err
	}
	return g.Tree.Unlink(ctx, req, dir, name)
}

// Rename refuses to replace one.
func (g *guard) Rename(ctx context.Context, req vfs.Request, dir ids.Inode, name string, toDir ids.Inode, toName string, flags uint32) error {
	if flags&(unix.RENAME_NOREPLACE|unix.RENAME_EXCHANGE) == 0 {
		if err := g.check(ctx, req, toDir, toName); err != nil {
			return err
		}
	}
	return g.Tree.Rename(ctx, req, dir, name, toDir, toName, flags)
}
