package client

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// orphan returns a removed file that contains "text", and a function that closes it and waits for the leader.
func (w *world) orphan(c *Client) (ino ids.Inode, release func()) {
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("text"))
	w.ok(c.Unlink(w.ctx, who, ids.RootInode, "f"))
	w.ok(c.flusher.settle(w.ctx, who))
	w.file(c, "g") // acknowledges the creation of f
	return ino, func() {
		c.Release(ino, fh, 0, false)
		in := c.inodes.get(ino)
		in.mu.Lock()
		defer in.mu.Unlock()
		w.ok(in.awaitClosed(w.ctx))
	}
}

// A file can lose its name between a lookup and the open, and still exist because another node has it open.
func TestOpenKeepsAnotherNodesOrphan(t *testing.T) {
	for name, c := range map[string]struct {
		flags  uint32
		leased bool
	}{"read": {syscall.O_RDONLY, false}, "write": {syscall.O_RDWR, false}, "cached": {syscall.O_RDONLY, true}} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			a, b := w.client(1), w.client(2)
			ino, release := w.orphan(a)
			if c.leased {
				_, err := b.GetAttr(w.ctx, who, ino)
				w.ok(err)
			}
			o, err := b.Open(w.ctx, who, ino, c.flags, false)
			w.ok(err)
			files := w.files()
			release()
			_, err = b.leases.revoke(w.ctx, who, b.inodes.get(ino)) // the cache would hide the loss
			w.ok(err)
			buf := make([]byte, 8)
			n, err := b.Read(w.ctx, who, ino, o.Handle, 0, buf)
			b.Replied(vfs.OpRead, ino)
			if err != nil || string(buf[:n]) != "text" {
				t.Fatalf("read %q: %v", buf[:n], err)
			}
			b.Release(ino, o.Handle, 0, false)
			w.until(func() bool { return w.files() == files-1 })
		})
	}
}

// Freeing an orphan recalls no lease, so a lease does not prove that it exists.
func TestOpenRefusesFreedOrphan(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, release := w.orphan(a)
	release()
	if _, err := a.Open(w.ctx, who, ino, syscall.O_RDWR, false); !errs.Has(err, errs.NotFound) {
		t.Errorf("open of a freed file: %v", err)
	}
}

func TestOwnOrphanOpensLocally(t *testing.T) {
	w := newWorld(t)
	a := w.manualClient(1)
	removed, _ := w.orphan(a)
	unnamed, _, err := a.Tmpfile(w.ctx, who, ids.RootInode, 0o644, syscall.O_RDWR)
	w.ok(err)
	pending, err := a.Mknod(w.ctx, who, ids.RootInode, "p", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "p"))
	for _, ino := range []ids.Inode{removed, unnamed.Attr.Ino, pending.Attr.Ino} {
		w.open(a, ino)
	}
	if n := w.hub.calls(server.MethodKeep).Load(); n != 0 {
		t.Errorf("%d requests to keep a file", n)
	}
}
