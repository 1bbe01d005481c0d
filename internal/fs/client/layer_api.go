package client

import (
	"context"
	"path"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The methods in this file serve a layer that does work of its own during a request, which may hold page locks. A
// tag is an extended attribute that belongs to that layer. back marks a page write-back from a mapping, which
// passes the gate of a recall.

// Tag returns a tag's value as of the inode's latest request or later, or nil if there is none. For an inode
// without extended attributes it needs no RPC and no allocation. It waits only for the leader, never for a recall.
func (t *Tree) Tag(ctx context.Context, ino ids.Inode, name string) ([]byte, error) {
	if value, known := t.KnownTag(ino, name); known {
		return value, nil
	}
	return on(t, ctx, ino, func(c *Client) ([]byte, error) {
		ctx, cancel := t.root.sess.Bounded(ctx)
		defer cancel()
		_, values, err := c.leases.loadXattrs(ctx, c.inodes.get(ino))
		return values[name], err
	})
}

// KnownTag returns a tag if that needs no waiting.
func (t *Tree) KnownTag(ino ids.Inode, name string) (value []byte, known bool) {
	c := t.at(ino)
	if c == nil {
		return nil, true
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.xattr.values[name], in.xattr.values != nil || in.xattr.bare
}

// admitted calls f while holding the file's write lease.
func (t *Tree) admitted(ctx context.Context, ino ids.Inode, back bool, f func(context.Context, *Client, *inode) error) error {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	return t.do(ctx, ino, func(c *Client) error {
		in := c.inodes.get(ino)
		return c.withContent(ctx, in, need{mode: server.Write, launder: back}, func() error { return f(ctx, c, in) })
	})
}

// withContent calls f while admitted to a file's content, and again after errLeaseLapsed.
func (c *Client) withContent(ctx context.Context, in *inode, n need, f func() error) error {
	for n.content = true; ; {
		if _, err := c.leases.ensure(ctx, in, n, nil); err != nil {
			return err
		}
		err := f()
		if in.done(); err != errLeaseLapsed {
			return err
		}
	}
}

// Peek is Read for a caller that is about to change the file.
func (t *Tree) Peek(ctx context.Context, ino ids.Inode, off uint64, buf []byte, back bool) (n int, err error) {
	err = t.admitted(ctx, ino, back, func(ctx context.Context, c *Client, in *inode) (err error) {
		n, err = c.content.awaitRead(ctx, vfs.Request{}, in, off, buf)
		return err
	})
	return n, err
}

// SwapTag sets a small tag of a regular file and returns what it was. Unlike SetXattr it does not wait for
// a revocation, which flushes it with the rest.
func (t *Tree) SwapTag(ctx context.Context, ino ids.Inode, name string, value []byte, back bool) (was []byte, err error) {
	err = t.admitted(ctx, ino, back, func(ctx context.Context, c *Client, in *inode) error {
		for {
			_, values, err := c.leases.getXattrs(ctx, ino)
			if was = values[name]; err != nil || slices.Equal(was, value) {
				return err
			}
			var done bool
			if was, done, err = c.writer.setTag(ctx, in, name, value); done || err != nil {
				return err
			}
			if err := c.flusher.flush(ctx, vfs.Request{}); err != nil { // the backlog was full
				return err
			}
		}
	})
	return was, err
}

// ExtendTag is for a page write-back that cannot wait. It replaces a known tag with f's result, which is committed no later
// than the page. It reports whether it has.
func (t *Tree) ExtendTag(ctx context.Context, ino ids.Inode, name string, f func(was []byte) []byte) (done bool) {
	was, known := t.KnownTag(ino, name)
	value := f(was)
	if !known || slices.Equal(was, value) {
		return known
	}
	return t.admitted(ctx, ino, true, func(ctx context.Context, c *Client, in *inode) (err error) {
		_, done, err = c.writer.setTag(ctx, in, name, value)
		return err
	}) == nil && done
}

// setTag makes the change for SwapTag. The caller is admitted.
func (fw *fileWriter) setTag(ctx context.Context, in *inode, name string, value []byte) (was []byte, done bool, err error) {
	fw.backlog.cut.RLock()
	defer fw.backlog.cut.RUnlock()
	in.mu.Lock()
	defer in.mu.Unlock()
	switch {
	case in.hold.Purging():
		return nil, false, session.LostError()
	case in.attr.Nlink == 0:
		return nil, false, errs.NotFound.Err()
	case in.xattr.values == nil:
		return nil, false, ctx.Err()
	}
	op := meta.Op{Kind: meta.OpSetXattr, Ino: in.ino, Name: name, Value: value, Time: max(fw.cfg.stamp(), in.attr.Ctime+1)}
	was, exists := in.xattr.values[name]
	if err := op.JudgeXattr(exists, len(in.xattr.values)); err != nil || !fw.backlog.addName(vfs.Request{}, nil, &op, []*inode{in}, nil) {
		return nil, false, err
	}
	in.setXattr(&op)
	return was, true, nil
}

// Standing is the state of an inode and of its volume's session.
type Standing struct {
	Epoch  uint64        // changes when a session is lost or released
	Losses uint64        // grows with Epoch, and also when a session is kept only for jobs
	Sure   bool          // there is a session, and it is not in doubt
	Wanted time.Duration // how long a revocation has waited for the inode's pages to be invalidated
	Lost   bool          // its lease was lost, so pages that are written back are quarantined
}

// Standing does not wait.
func (t *Tree) Standing(ino ids.Inode) Standing {
	c := t.at(ino)
	if c == nil {
		return Standing{}
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	s, sure := c.sess.Current()
	st := Standing{Epoch: s.Epoch, Losses: s.Epoch + s.Losses, Sure: sure, Lost: in.hold.Purging()}
	// The invalidation that follows an expiry holds up nobody once the session is back, unless a revocation queues behind it.
	if in.hold.Revoking() && !in.hold.Storing() && (in.revocations > 0 || !sure) {
		st.Wanted = clock.Now().Sub(in.revoked)
	}
	return st
}

// SecureVolume is Secure for one volume.
func (t *Tree) SecureVolume(ctx context.Context, v ids.Volume, since clock.Instant) error {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	return t.do(ctx, v.Root(), func(c *Client) error { return c.Secure(ctx, since) })
}

// Place returns the name by which an inode was found last; none if that is known to be gone.
func (t *Tree) Place(ino ids.Inode) (dir ids.Inode, name string) {
	c := t.at(ino)
	if c == nil {
		return 0, ""
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	dir, name = in.parent, in.name
	in.mu.Unlock()
	if name == "" {
		return 0, ""
	}
	d := c.inodes.get(dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, known := d.names.entries[name]; (known || d.names.complete) && e.ino != ino {
		return 0, ""
	}
	return dir, name
}

// LastPath returns an inode's path from the cached names under which it and its parents were last found. If the
// beginning is unknown, the path is relative.
func (t *Tree) LastPath(ino ids.Inode, mount func(ids.Volume) ids.Inode) string {
	p := ""
	for range maxDepth {
		c := t.at(ino)
		switch {
		case ino == ids.RootInode:
			return "/" + p
		case ino == 0 || c == nil:
			return p
		case ino == ino.Volume().Root():
			ino = mount(ino.Volume())
			continue
		}
		in := c.inodes.get(ino)
		in.mu.Lock()
		ino, p = in.parent, path.Join(in.name, p)
		in.mu.Unlock()
	}
	return p
}

// Handle is an open file of a program.
type Handle struct {
	Ino    ids.Inode
	Number uint64
	Flags  uint32 // open(2)'s
	Opener uint32 // the thread that has opened it, or what SetOpener has said
}

// Handles lists the open files of an inode, all if that is 0. They outlive the daemon.
func (t *Tree) Handles(ino ids.Inode) (out []Handle) {
	for _, c := range t.clients() {
		out = c.handles.appendFiles(out, ino)
	}
	return out
}

// SetOpener attributes a handle to another thread.
func (t *Tree) SetOpener(ino ids.Inode, fh uint64, thread uint32) {
	if c := t.at(ino); c != nil {
		c.handles.setOpener(fh, thread)
	}
}
