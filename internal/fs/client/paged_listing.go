package client

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// The methods in this file let a gateway list a directory without a handle, at a cost that does not depend on the
// directory's size.

// The leader records the names of a change just after it has applied the change, so it may be unable to answer
// for a moment.
const (
	// sinceTries is how often ChangedNames asks.
	sinceTries = 4
	// sinceAgain is its pause between two requests.
	sinceAgain = time.Millisecond
)

// EntriesAfter returns a directory's next entries after a name, in byte order, and whether more may follow. They
// include all changes that were complete before the call.
func (t *Tree) EntriesAfter(ctx context.Context, dir ids.Inode, after string) (list []meta.Dirent, more bool, err error) {
	if t.hidden(ctx, dir) {
		return nil, false, errMirror
	}
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	err = t.do(ctx, dir, func(c *Client) error {
		d := c.inodes.get(dir)
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.holds(c.sess, server.Read) && d.names.complete && len(d.names.entries) <= meta.MaxListing {
			list = slices.DeleteFunc(d.names.list(), func(e meta.Dirent) bool { return e.Name <= after })
			return nil
		}
		if err := c.commitNames(ctx, d); err != nil {
			return err
		}
		r, err := c.names.readPage(ctx, d, after)
		list, more = r.Entries, r.More && len(r.Entries) > 0
		return err
	})
	return list, more, err
}

// commitNames flushes if a directory has pending changes, so that the leader's answers include them. The caller
// holds d.mu, which is released meanwhile.
func (c *Client) commitNames(ctx context.Context, d *inode) error {
	if !d.changes.Uncommitted() {
		return nil
	}
	d.mu.Unlock()
	defer d.mu.Lock()
	return c.flusher.flush(ctx, inProcess)
}

// ChangedNames returns the names that have changed in a directory between the version since and the returned one.
// Removed names have inode 0. The version is 0 if the leader cannot tell. Other nodes' pending changes are
// included only if the caller has read the directory's attributes since they were made.
func (t *Tree) ChangedNames(ctx context.Context, dir ids.Inode, since uint64) (list []meta.Dirent, version uint64, err error) {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	err = t.do(ctx, dir, func(c *Client) error {
		d := c.inodes.get(dir)
		d.mu.Lock()
		err := c.commitNames(ctx, d)
		d.mu.Unlock()
		for try := 0; err == nil && version == 0 && try < sinceTries; try++ {
			if try > 0 {
				clock.Sleep(ctx, sinceAgain)
			}
			var r server.SinceReply
			r, _, err = session.Ask[server.SinceReply](ctx, c.sess, server.MethodSince, func(k server.Caller) any {
				return server.SinceRequest{Caller: k, Dir: dir, Version: since}
			})
			list, version = r.Entries, r.Version
		}
		return err
	})
	return list, version, err
}

// Prefetch obtains the attributes of up to server.MaxAttrs entries of a directory with one request, and records
// their names for Place. It reports no errors, because GetAttr asks again for what is missing.
func (t *Tree) Prefetch(ctx context.Context, dir ids.Inode, list []meta.Dirent) {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	_ = t.do(ctx, dir, func(c *Client) error {
		c.names.fetchLeases(ctx, list, min(len(list), server.MaxAttrs))
		for _, e := range list {
			c.inodes.get(e.Ino).locate(dir, e.Name)
		}
		return nil
	})
}
