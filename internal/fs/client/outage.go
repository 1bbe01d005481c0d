package client

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// outageFrom is how long the root volume's session must be missing before the mount's root is described
	// from memory. A leader change ends sooner.
	outageFrom = 3 * time.Second
	// statLimit is how long StatFS waits for current totals.
	statLimit = 2 * time.Second
)

// patience is 0 while the mount is being removed, which waits for its requests.
func (c *Client) patience() time.Duration {
	if k := c.kernel.mount.Load(); c.cfg.Patience == nil || k != nil && (*k).Ending() {
		return 0
	}
	return c.cfg.Patience()
}

// countMissed counts for how long each client has missed its session, until ctx ends.
func (t *Tree) countMissed(ctx context.Context) {
	for last := time.Now(); ctx.Err() == nil; clock.Sleep(ctx, opctx.Tick) {
		var did time.Duration
		did, last = opctx.Ran(last)
		for _, c := range t.clients() {
			c.sess.Tick(did)
		}
	}
}

// looked is on for a read-only operation.
func looked[R any](t *Tree, ctx context.Context, ino ids.Inode, f func(ctx context.Context, c *Client) (R, error)) (R, error) {
	return on(t, ctx, ino, func(c *Client) (R, error) { return f(opctx.ReadOnly(ctx), c) })
}

// known holds the last known state of the mount's root. Listing the parent of the mount point reads it, and must
// neither fail nor wait during an outage.
type known struct {
	mu    sync.Mutex
	root  vfs.Entry
	space vfs.StatFS
}

func (t *Tree) inOutage() bool { return t.root.sess.Missed() >= outageFrom && !t.root.sess.Alive() }

// orLast is looked, except that it describes the mount's root with last during an outage, if last knows the answer.
func orLast[R any](t *Tree, ctx context.Context, req vfs.Request, ino ids.Inode, last func() (R, bool), f func(context.Context, *Client) (R, error)) (R, error) {
	if ino != ids.RootInode || req.InProcess {
		return looked(t, ctx, ino, f)
	}
	if !t.inOutage() {
		brief, cancel := opctx.Until(ctx, req, t.inOutage)
		defer cancel()
		if r, err := looked(t, brief, ino, f); !errs.Has(err, errs.Timeout) || brief.Err() == nil && !t.inOutage() {
			return r, err
		}
	}
	if r, ok := last(); ok && t.inOutage() {
		return r, nil
	}
	return looked(t, ctx, ino, f)
}

// lastRoot returns the root's last attributes, without a cache timeout.
func (t *Tree) lastRoot() (vfs.Entry, bool) {
	t.known.mu.Lock()
	defer t.known.mu.Unlock()
	return t.known.root, t.known.root.Attr.Ino != 0
}

// lastXattrs returns the root's last extended attributes.
func (t *Tree) lastXattrs() (names []string, values map[string][]byte, known bool) {
	in := t.root.inodes.get(ids.RootInode)
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.xattr.names, in.xattr.values, in.xattr.values != nil || in.xattr.bare
}

// space returns the root volume's totals, or the last known ones if its leader does not answer promptly.
func (t *Tree) space(ctx context.Context, req vfs.Request) (s vfs.StatFS, err error) {
	if err = errs.Timeout.Err(); t.root.sess.Parted() == 0 || t.root.sess.Missed() == 0 {
		brief, cancel := context.WithTimeout(ctx, statLimit)
		defer cancel()
		s, err = t.root.StatFS(brief, req, ids.RootInode)
	}
	t.known.mu.Lock()
	defer t.known.mu.Unlock()
	switch {
	case err == nil:
		t.known.space = s
	case !errs.Has(err, errs.Timeout):
		return s, err
	case t.known.space.BlockSize == 0:
		return t.root.spaceWith(server.StatReply{}), nil
	}
	return t.known.space, nil
}

// noList returns NotSupported for the root's unknown extended attributes after the patience.
// Programs that list the parent
// directory treat that as no attributes, and the kernel denies access.
func (t *Tree) noList(ino ids.Inode, err error) error {
	if errs.Has(err, errs.Timeout) && ino == ids.RootInode && t.root.sess.Futile() {
		return errs.E(errs.NotSupported, "xattrs", "", "%w", err)
	}
	return err
}

// Waits returns the policy of a volume's operations, for the layers above.
func (t *Tree) Waits(v ids.Volume) *opctx.Policy { return &cmp.Or(t.at(v.Root()), t.root).sess.Policy }
