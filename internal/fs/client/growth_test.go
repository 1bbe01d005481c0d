package client

import (
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestReadersOfGrowingFilesBypassThePageCache(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	a.SetKernel(kern{func(ids.Inode) {}})
	b.SetKernel(kern{func(ids.Inode) {}})
	for _, tc := range []struct {
		name              string
		flags             uint32
		local, afterClose bool
	}{
		{"append", syscall.O_WRONLY | syscall.O_APPEND, true, true},
		{"write-only", syscall.O_WRONLY, true, false},
		{"read-write", syscall.O_RDWR, false, false},
	} {
		ino, fh := w.file(a, tc.name)
		a.Release(ino, fh, 0, false)
		check := func(when string, want ...bool) {
			t.Helper()
			for i, c := range []*Client{a, b} {
				o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
				w.ok(err)
				if c.Release(ino, o.Handle, 0, false); o.Direct != want[i] {
					t.Errorf("%s, %s: a reader on node %d bypasses the page cache: %v", tc.name, when, i+1, o.Direct)
				}
			}
		}
		check("before any write", false, false)
		o, err := a.Open(w.ctx, who, ino, tc.flags, false)
		w.ok(err)
		write := func(off uint64) {
			_, err := a.Write(w.ctx, who, ino, o.Handle, off, []byte("x"), vfs.WriteInfo{Append: tc.flags&syscall.O_APPEND != 0})
			w.ok(err)
			a.Replied(vfs.OpWrite, ino)
		}
		write(0)
		check("while it grows", tc.local, true)

		b.Release(ino, w.open(b, ino), 0, false)
		check("after a write lease without a write", true, true)

		write(1)
		w.ok(a.Flush(w.ctx, who, ino, o.Handle, 0))
		check("after the close", tc.afterClose, tc.afterClose)
	}
}

func TestGrowthExpires(t *testing.T) {
	var g growth
	g.write(true, true, true)
	now := clock.Now()
	if later := now.Add(server.GrowsFor); g.remaining(later) != (server.Growth{}) || !g.bypass(later) || g.bypass(now.Add(appendedFor)) {
		t.Errorf("an append must count for %v on other nodes and for %v here", server.GrowsFor, appendedFor)
	}
	g = growth{}
	g.remote.Update(now, server.Growth{Appends: time.Hour})
	g.remote.Update(now, server.Growth{}) // from a new leader
	if !g.bypass(now) || g.bypass(clock.Now().Add(server.GrowsFor)) {
		t.Errorf("a remote append must count for %v", server.GrowsFor)
	}
}
