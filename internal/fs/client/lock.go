package client

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// GetLock returns the first lock that conflicts with l, or l as an unlock.
func (c *Client) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, _ uint64, l meta.Lock) (meta.Lock, error) {
	return c.locks.Get(ctx, req, lockable{c.inodes.get(ino)}, l)
}

// SetLock takes, changes or releases a lock.
func (c *Client) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	c.cfg.authors.Locks(c.cfg.authors.Of(req.Pid), ino.Volume())
	l.Job = c.cfg.authors.LockJob(req.Pid)
	if h := c.handles.get(fh); h != nil && l.Kind == meta.LockFlock && l.Type != syscall.F_UNLCK {
		h.saveFlocker(l.Owner)
	}
	return c.locks.Set(ctx, req, lockable{c.inodes.get(ino)}, fh, l, wait)
}

// lockable implements locks.Inode.
type lockable struct{ in *inode }

func (l lockable) Lock()                          { l.in.mu.Lock() }
func (l lockable) Unlock()                        { l.in.mu.Unlock() }
func (l lockable) Number() ids.Inode              { return l.in.ino }
func (l lockable) File() *locks.File              { return &l.in.locks }
func (l lockable) Wait(ctx context.Context) error { return l.in.wait(ctx) }
func (l lockable) Wake()                          { l.in.changed() }
func (l lockable) Save()                          { l.in.save() }
func (l lockable) Grant() uint64                  { return l.in.hold.Seq() }
func (l lockable) Unflushed() bool                { return l.in.changes.Names() > 0 }

// lockCache implements locks.Cache.
type lockCache struct{ c *Client }

func (l lockCache) MayChange(in locks.Inode) bool { return in.(lockable).in.mayChange(l.c.sess) }

func (l lockCache) Change(ctx context.Context, req vfs.Request, in locks.Inode, ch *locks.Change) (bool, error) {
	return l.c.namespace.tryLocal(ctx, req, &ch.Op, nil, in.(lockable).in, nil, ch.Check, ch.Apply)
}

func (l lockCache) Flush(ctx context.Context, req vfs.Request) error {
	return l.c.flusher.flush(ctx, req)
}

func (l lockCache) Check(fh uint64) error { return l.c.handles.get(fh).check() }

func (l lockCache) Handle(fh uint64) *locks.Handle { return l.c.handles.get(fh).lockState() }

func (l lockCache) FlockHandle(in locks.Inode, owner uint64) *locks.Handle {
	return l.c.handles.flocker(in.(lockable).in, owner).lockState()
}

// lockState returns nil for a nil handle.
func (h *handle) lockState() *locks.Handle {
	if h == nil {
		return nil
	}
	return &h.locks
}
