package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The methods in this file serve a layer that keeps whole files on the local disk.

// Version returns a file's attributes and extents as of one instant. Unlike Content it needs only a read lease.
// Blocks are immutable, so ReadExtent yields that version until they are collected.
func (t *Tree) Version(ctx context.Context, ino ids.Inode) (a meta.Attr, es []meta.Extent, err error) {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	err = t.do(ctx, ino, func(c *Client) (err error) {
		in := c.inodes.get(ino)
		return c.withContent(ctx, in, need{mode: server.Read}, func() error { a, es, err = c.committedContent(ctx, in); return err })
	})
	return a, es, err
}

// committedContent commits a file's pending changes and returns its attributes and extents. The caller is admitted.
func (c *Client) committedContent(ctx context.Context, in *inode) (meta.Attr, []meta.Extent, error) {
	for range ownTries {
		all, err := c.content.reload(ctx, in) // the caller keeps the names, so they must be current
		if err != nil {
			return meta.Attr{}, nil, err
		}
		if in.hold.Mode() == server.None {
			in.mu.Unlock()
			return meta.Attr{}, nil, errLeaseLapsed
		}
		settled := !in.changes.Dirty()
		a, es := in.attr, all.Below(in.attr.Size)
		in.mu.Unlock()
		if settled {
			return a, es, nil
		}
		if err := c.flusher.flush(ctx, vfs.Request{}); err != nil {
			return meta.Attr{}, nil, err
		}
	}
	return meta.Attr{}, nil, errs.E(errs.Busy, "", "", "inode %d is being written", in.ino.Shown())
}

// ReadExtent copies the bytes of an extent that Version has returned to dst, which has its length.
func (t *Tree) ReadExtent(ctx context.Context, ino ids.Inode, e meta.Extent, dst []byte) error {
	if e.Block == nil {
		clear(dst[copy(dst, e.Data):])
		return nil
	}
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	return t.do(ctx, ino, func(c *Client) error {
		var b []byte
		var done func()
		err := c.sess.Retry(ctx, func() (err error) {
			b, done, err = c.content.borrow(ctx, &piece{name: *e.Block, from: e.From, dst: dst, at: Place{ino, e.Off, e.Len}})
			return err
		})
		if err != nil {
			return err
		}
		defer done()
		if end := int(e.From) + len(dst); end > len(b) {
			return errs.E(errs.Corrupt, "read", "", "block %x has %d bytes, but the metadata refers to %d", e.Block[:4], len(b), end)
		}
		copy(dst, b[e.From:])
		return nil
	})
}

// CheckGrowth returns the error that a write would get if it added n bytes to a file.
func (t *Tree) CheckGrowth(ctx context.Context, ino ids.Inode, n uint64) error {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	return t.do(ctx, ino, func(c *Client) error {
		if err := c.writer.checkSpace(ctx, vfs.Request{}, int(n)); err != nil {
			return err
		}
		return c.writer.checkGrowth(ctx, ino, n)
	})
}
