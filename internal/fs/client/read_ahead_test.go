package client

import (
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestOnlySequentialUncachedReadsFetchAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(2)
	ino, fh := w.file(c, "f")
	data := make([]byte, 8*ids.MaxBlock)
	rand.NewChaCha8([32]byte{}).Read(data)
	w.write(c, ino, fh, 0, data)
	w.ok(c.flusher.settle(w.ctx, who))

	for _, tc := range []struct {
		name   string
		req    vfs.Request
		flags  uint32
		blocks []uint64
		ahead  int64
	}{
		{"the kernel", who, syscall.O_RDONLY, []uint64{0, 1, 2}, 0},
		{"one read", inProcess, syscall.O_RDONLY, []uint64{2}, 0},
		{"jumps", inProcess, syscall.O_RDONLY, []uint64{0, 7, 1}, 0},
		{"a sequence", inProcess, syscall.O_RDONLY, []uint64{0, 1, 2}, 4},
		{"a sequence out of order", inProcess, syscall.O_RDONLY, []uint64{0, 2, 1}, 3},
		{"the end", inProcess, syscall.O_RDONLY, []uint64{5, 6, 7}, 1},
		{"a direct handle", who, syscall.O_RDWR | syscall.O_APPEND, []uint64{0, 1, 2}, 4},
	} {
		o, err := c.Open(w.ctx, tc.req, ino, tc.flags, false)
		w.ok(err)
		before := w.b.gets.Load()
		for _, n := range tc.blocks {
			_, err := c.Read(w.ctx, tc.req, ino, o.Handle, n*ids.MaxBlock, data[:ids.MaxBlock])
			w.ok(err)
			c.Replied(vfs.OpRead, ino)
		}
		w.until(func() bool { return c.content.readingAhead.Load() == 0 })
		if got := w.b.gets.Load() - before - int64(len(tc.blocks)); got != tc.ahead {
			t.Errorf("%s: %d blocks were fetched ahead, want %d", tc.name, got, tc.ahead)
		}
	}
}
