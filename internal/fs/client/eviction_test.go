package client

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// tidy sweeps one inode as if it were idle.
func (c *Client) tidy(w *world, in *inode) {
	s, _ := c.sess.Current()
	h, ok := c.sweeper.sweep(w.ctx, in, 0)
	if h.Seq != 0 {
		c.sess.Release(s, []server.Held{h}...)
	}
	if ok {
		c.inodes.mu.Lock()
		c.inodes.sweeps += sweepsKept
		c.inodes.mu.Unlock()
		c.inodes.drop(in, false)
	}
}

func (c *Client) sleeps(ino ids.Inode) bool {
	c.inodes.mu.Lock()
	defer c.inodes.mu.Unlock()
	return c.inodes.asleep[ino] != nil && c.inodes.byNumber[ino] == nil
}

// Of a file that only the kernel remembers nothing is kept but that, and it is right when the file is
// used again.
func TestIdleFilesSleep(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	c.SetKernel(kern{func(ids.Inode) {}})
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("kept"))
	if c.tidy(w, c.inodes.get(ino)); c.sleeps(ino) {
		t.Error("a file that is open sleeps")
	}
	c.Release(ino, fh, 0, false)
	w.ok(c.flusher.settle(w.ctx, who))
	w.until(func() bool { c.tidy(w, c.inodes.get(ino)); return c.sleeps(ino) })
	c.Forget(ino, 0)
	if !c.sleeps(ino) {
		t.Fatal("it has not been forgotten")
	}
	in := c.inodes.get(ino) // a request is about to use it
	if c.inodes.drop(in, false); c.sleeps(ino) {
		t.Error("it sleeps again at once")
	}
	e, err := c.Lookup(w.ctx, who, ids.RootInode, "f")
	if w.ok(err); e.Attr.Ino != ino || e.Attr.Size != 4 || c.inodes.get(ino).kernel.lookups != 2 {
		t.Errorf("awake: %+v, looked up %d times", e.Attr, c.inodes.get(ino).kernel.lookups)
	}
	o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
	w.ok(err)
	buf := make([]byte, 10)
	if n, err := c.Read(w.ctx, who, ino, o.Handle, 0, buf); err != nil || string(buf[:n]) != "kept" {
		t.Errorf("%q, %v", buf[:n], err)
	}
	c.Replied(1, ino)
	c.Release(ino, o.Handle, 0, false)
	w.until(func() bool { c.tidy(w, c.inodes.get(ino)); return c.sleeps(ino) })
	if c.Forget(ino, 1); !c.sleeps(ino) {
		t.Error("forgotten after one of two")
	}
	if c.Forget(ino, 1); c.sleeps(ino) {
		t.Error("it sleeps, though the kernel has forgotten it")
	}
}

// The content of small files that are idle is dropped when there is much of it, and read again.
func TestIdleContentIsDropped(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("kept"))
	in := c.inodes.get(ino)
	if n := in.thin(true); n != 0 || in.changes.Pending.Empty() {
		t.Errorf("%d bytes are committed", n)
	}
	w.ok(c.flusher.settle(w.ctx, who))
	c.Release(ino, fh, 0, false)
	in.mu.Lock()
	in.used = in.used.Add(-contentIdle)
	in.mu.Unlock()
	if few, many := in.thin(false), in.thin(true); few != 4 || many != 0 {
		t.Errorf("kept are %d bytes, then %d", few, many)
	}
	o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
	w.ok(err)
	buf := make([]byte, 10)
	if n, err := c.Read(w.ctx, who, ino, o.Handle, 0, buf); err != nil || string(buf[:n]) != "kept" {
		t.Errorf("%q, %v", buf[:n], err)
	}
	c.Replied(1, ino)
}

// The next process knows what its kernel remembers.
func TestNextProcessHasSleepers(t *testing.T) {
	w := newWoods(t)
	first := w.first(2)
	e, err := first.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	c := first.root
	w.ok(c.flusher.settle(w.ctx, who))
	w.until(func() bool { c.tidy(w.world, c.inodes.get(e.Attr.Ino)); return c.sleeps(e.Attr.Ino) })
	next := w.born(2, w.kill(first))
	if !next.root.sleeps(e.Attr.Ino) {
		t.Error("it is awake, or not known")
	}
	go next.Run(w.ctx)
	w.until(next.Ready)
	_, err = next.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	if n := next.root.inodes.get(e.Attr.Ino).kernel.lookups; n == 0 {
		t.Error("the kernel's lookups are not known")
	}
}
