package client

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// TestAccessTimesAreHints: a read moves the access time here, costs nobody a lease,
// and is told to the others with the next ship.
func TestAccessTimesAreHints(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("content"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	a.Release(ino, fh, 0, false)
	read := func(c *Client, flags uint32) vfs.Opened {
		t.Helper()
		o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY|flags, false)
		w.ok(err)
		_, err = c.Read(w.ctx, who, ino, o.Handle, 0, make([]byte, 10))
		w.ok(err)
		c.Replied(vfs.OpRead, ino)
		c.Release(ino, o.Handle, 0, false)
		return o
	}
	atime := func(c *Client) int64 {
		t.Helper()
		e, err := c.GetAttr(w.ctx, who, ino)
		w.ok(err)
		return e.Attr.Atime
	}
	was := atime(a)
	read(b, syscall.O_NOATIME)
	if atime(b) != was {
		t.Error("O_NOATIME moves it")
	}
	if !read(b, 0).KeepCache {
		t.Error("the kernel's pages go for the sake of the time")
	}
	moved := atime(b)
	if moved <= was {
		t.Error("a read does not move it")
	}
	if !read(b, 0).KeepCache || atime(b) != moved {
		t.Error("it moves again without a change")
	}
	if atime(a) != was {
		t.Error("the others know it already")
	}
	before, err := w.st.GetAttr(ino)
	w.ok(err)
	other, fh := w.file(b, "g")
	w.write(b, other, fh, 0, []byte("x"))
	w.ok(b.Fsync(w.ctx, who, other, fh, false))
	now, err := w.st.GetAttr(ino)
	w.ok(err)
	if now.Atime != moved || now.Version != before.Version || now.Ctime != before.Ctime {
		t.Errorf("after the ship: %+v, before %+v", now, before)
	}
	for _, c := range []*Client{a, b} {
		in := c.inodes.get(ino)
		in.mu.Lock()
		if !in.holds(c.sess, server.Read) {
			t.Errorf("node %d has lost its lease", c.cfg.Self)
		}
		in.mu.Unlock()
	}
}

// The volume learns of every file that a program has read, also of more than fit into a log entry, and while names
// keep changing.
func TestManyAccessTimes(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(2)
	c.flusher.manual.Store(true)
	var files []ids.Inode
	for i := range 20 {
		e, err := c.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
		files = append(files, e.Attr.Ino)
	}
	w.ok(c.flusher.settle(w.ctx, who))
	times := &c.flusher.atimes
	for i := range 2 * atimeBatch { // files that have been removed since
		times.touch(&inode{ino: ids.Inode(1<<30 + i)}, 0)
	}
	read := now()
	for _, ino := range files {
		times.touch(&inode{ino: ino}, 0)
	}
	_, err := c.Mkdir(w.ctx, who, ids.RootInode, "pending", 0o755)
	w.ok(err)
	times.mu.Lock()
	times.since -= clock.Instant(atimeWait)
	times.mu.Unlock()
	w.ok(c.flusher.flushAtimes(w.ctx))
	for _, ino := range files {
		if a, err := w.st.GetAttr(ino); err != nil || a.Atime < read {
			t.Fatalf("inode %d was read at %d, but has the access time %d (%v)", ino, read, a.Atime, err)
		}
	}
	w.ok(c.flusher.settle(w.ctx, who))
}
