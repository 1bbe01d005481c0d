package client

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Listing a directory reads the root of every volume that is mounted in it. If no node uses such a volume, the
// client asks its leader each time instead of opening a session, and neither it nor the kernel caches the answer.

const (
	// A volume whose root is read more than maxPeeks times within peekWindow gets a session. ls -l needs under ten.
	maxPeeks   = 32
	peekWindow = time.Second
)

// peekRate counts a volume's recent peeks. The lock of its root inode guards it.
type peekRate struct {
	since clock.Instant
	count int
}

func (p *peekRate) allow(now clock.Instant) bool {
	if now.Sub(p.since) > peekWindow {
		*p = peekRate{since: now}
	}
	p.count++
	return p.count <= maxPeeks
}

// peek describes ino if it is the root of an unused volume. Otherwise, and after any failure, c is nil, and the caller
// takes the usual way.
func (t *Tree) peek(ctx context.Context, ino ids.Inode, xattrs bool) (c *Client, r server.PeekReply) {
	v := ino.Volume()
	if v == 0 || ino != v.Root() {
		return nil, r
	}
	c = t.at(ino)
	if c == nil {
		c, _ = t.clientOf(ctx, v)
	}
	if c == nil || !c.sess.Resting() || c.sess.Gone() || c.cfg.User != nil { // only a session checks a user's rights
		return nil, r
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	allowed := c.peeks.allow(clock.Now())
	in.mu.Unlock()
	if !allowed {
		return nil, r
	}
	r, err := c.sess.Peek(ctx, xattrs)
	if err != nil || r.InUse || len(r.Xattrs.Names) != len(r.Xattrs.Values) {
		return nil, r
	}
	return c, r
}

// peekEntry is peek for attributes. With lookup it counts one.
func (t *Tree) peekEntry(ctx context.Context, req vfs.Request, ino ids.Inode, lookup bool) (_ vfs.Entry, ok bool) {
	c, r := t.peek(ctx, ino, false)
	if c == nil {
		return vfs.Entry{}, false
	}
	in, unpin := c.inodes.pin(ino)
	defer unpin()
	in.mu.Lock()
	defer in.mu.Unlock()
	if lookup {
		c.kernel.countLookup(req, in)
	}
	in.seen(&r.Attr)
	return vfs.Entry{Attr: r.Attr}, true
}

// peekedXattr returns one of the extended attributes of a reply.
func peekedXattr(r *server.PeekReply, name string) ([]byte, error) {
	switch i := slices.Index(r.Xattrs.Names, name); {
	case i < 0:
		return nil, errs.NoData.Err()
	case name == meta.AccessList:
		return meta.ListWithMode(r.Xattrs.Values[i], r.Attr.Mode), nil
	default:
		return r.Xattrs.Values[i], nil
	}
}
