package client

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Listing a directory reads the root of every volume that is mounted in it. If no node uses such a volume, the
// client asks its leader instead of opening a session. The answer lasts for milliseconds, so the kernel does not cache it.

const (
	// A volume that needs more than maxPeeks requests within peekWindow gets a session. ls -l needs under ten.
	maxPeeks   = 32
	peekWindow = time.Second
	// peeksKept is how many replies a node keeps. Each listing that runs needs one.
	peeksKept = 64
)

// leasedPeek is a reply that is still true.
type leasedPeek struct {
	volume ids.Volume
	until  clock.Instant
	reply  server.PeekReply
}

// peekCache holds the latest leased replies, by the volume's number modulo its size.
type peekCache [peeksKept]atomic.Pointer[leasedPeek]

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
func (t *Tree) peek(ctx context.Context, ino ids.Inode) (c *Client, r server.PeekReply) {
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
	kept, now := &t.peeks[v%peeksKept], clock.Now()
	if p := kept.Load(); p != nil && p.volume == v && now.Before(p.until) {
		return c, p.reply
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	allowed := c.peeks.allow(now)
	in.mu.Unlock()
	if !allowed {
		return nil, r
	}
	r, err := c.sess.Peek(ctx)
	if err != nil || r.InUse || len(r.Xattrs.Names) != len(r.Xattrs.Values) {
		return nil, r
	}
	if r.Leased {
		kept.Store(&leasedPeek{v, now.Add(server.ClientPeekTerm), r})
	}
	return c, r
}

// peekEntry is peek for attributes. With lookup it counts one.
func (t *Tree) peekEntry(ctx context.Context, req vfs.Request, ino ids.Inode, lookup bool) (_ vfs.Entry, ok bool) {
	c, r := t.peek(ctx, ino)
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
		return slices.Clone(r.Xattrs.Values[i]), nil
	}
}
