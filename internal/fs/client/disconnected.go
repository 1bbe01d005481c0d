package client

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// The methods in this file serve a layer that keeps its own copy of a volume, for work without a connection.

// Lease obtains a file's write lease. It returns the attributes and a tenure, which stays the same until another node
// can have changed the file. back marks a page write-back from a mapping.
func (t *Tree) Lease(ctx context.Context, ino ids.Inode, back bool) (a meta.Attr, tenure uint64, err error) {
	err = t.admitted(ctx, ino, back, func(_ context.Context, _ *Client, in *inode) error {
		in.mu.Lock()
		defer in.mu.Unlock()
		a, tenure = in.attr, in.tenure()
		return nil
	})
	return a, tenure, err
}

// Leased is Lease for any lease that this node has already. The tenure is 0 if it has none.
func (t *Tree) Leased(ino ids.Inode) (a meta.Attr, tenure uint64) {
	c := t.at(ino)
	if c == nil {
		return a, 0
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.hold.Has(server.Read) {
		return a, 0
	}
	return in.attr, in.tenure()
}

func (in *inode) tenure() uint64 { return uint64(in.names.alone) | 1 }

// Flushed reports whether a volume has no pending changes.
func (t *Tree) Flushed(v ids.Volume) bool {
	c := t.at(v.Root())
	return c == nil || c.backlog.clean()
}

// Started reports whether this node has used a volume, and the volume still exists.
func (t *Tree) Started(v ids.Volume) bool { return t.at(v.Root()) != nil }

// Missed returns for how long the process has lacked a session that it needs with a volume.
func (t *Tree) Missed(v ids.Volume) time.Duration {
	c := t.at(v.Root())
	if c == nil || c.sess.Parted() == 0 {
		return 0
	}
	return min(c.sess.Missed(), clock.Now().Sub(c.sess.Parted()))
}

// Recovered says that the changes to a volume that were lost with a session have reached it another way, so that
// programs are not told of a loss. The inodes for which still returns true are left out.
func (t *Tree) Recovered(v ids.Volume, still func(ids.Inode) bool) {
	c := t.at(v.Root())
	if c == nil {
		return
	}
	for _, in := range c.inodes.all() {
		if !still(in.ino) {
			_ = in.takeDamage() // this is the error that programs must not get
		}
	}
}

// Target is Readlink for a cache: the access time does not change.
func (t *Tree) Target(ctx context.Context, ino ids.Inode) (string, error) {
	return looked(t, ctx, ino, func(ctx context.Context, c *Client) (string, error) { return c.readlink(ctx, ino, syscall.O_NOATIME) })
}

// Accessed updates the access time of a directory that the layer has listed for a program, with the flags of open(2).
func (t *Tree) Accessed(ino ids.Inode, flags uint32) {
	if c := t.at(ino); c != nil && ino != 0 {
		c.flusher.atimes.touch(c.inodes.get(ino), flags)
	}
}
