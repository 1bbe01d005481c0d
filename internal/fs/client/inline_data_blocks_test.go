package client

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// eager has another server lead, which moves content from the metadata to blocks of some bytes at once,
// through those given.
func (w *world) eager(b server.Blocks, bytes int) (stop func()) {
	w.tune = func(c *server.Config) { c.FoldAfter, c.FoldBlock, c.Blocks = time.Millisecond, bytes, b }
	w.halt()
	var wg sync.WaitGroup
	w.serve(&wg)
	return func() { w.halt(); wg.Wait() }
}

// sweep does what a node does that collects blocks: it forgets those that were there before, unless they
// are put or named meanwhile.
func (w *world) sweep() {
	w.t.Helper()
	w.b.mu.Lock()
	w.b.since = map[ids.BlockName]bool{}
	w.b.mu.Unlock()
	for range meta.StoredFor {
		w.collect()
	}
	named := map[ids.BlockName]bool{}
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	w.ok(meta.NewView(snap, w.rep.Space()).WalkBlocks(func(b ids.BlockName, _ uint32) bool { named[b] = true; return true }))
	w.b.mu.Lock()
	defer w.b.mu.Unlock()
	w.b.m.Range(func(k, _ any) bool {
		if n := k.(ids.BlockName); !named[n] && !w.b.since[n] {
			w.b.m.Delete(n)
		}
		return true
	})
	w.b.since = nil
}

// What small files have leaves the metadata while nobody looks: no lease is recalled, no attribute
// changes, and who opens one is sent its content as before. Several lie in one block.
func TestSmallFilesLeaveTheMetadata(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	const files, size = 50, 1000
	want := map[ids.Inode][]byte{}
	attrs := map[ids.Inode]meta.Attr{}
	for i := range files {
		ino, fh := w.file(a, fmt.Sprint(i))
		want[ino] = bytes.Repeat([]byte{byte(i + 1)}, size)
		w.write(a, ino, fh, 0, want[ino])
	}
	w.ok(a.flusher.settle(w.ctx, who))
	for ino := range want {
		at, err := w.st.GetAttr(ino)
		w.ok(err)
		attrs[ino] = at
	}
	recalls := w.hub.calls(server.MethodRecall).Load()
	defer w.eager(w.b, 10*size)()
	left := func() (n int) {
		for ino := range want {
			n += w.inside(ino)
		}
		return n
	}
	w.until(func() bool { return left() == 0 })
	blocks := 0
	w.b.m.Range(func(any, any) bool { blocks++; return true })
	if blocks != files/10 {
		t.Errorf("%d blocks for %d files", blocks, files)
	}
	gets := w.b.gets.Load()
	for ino, data := range want {
		if at, err := w.st.GetAttr(ino); err != nil || at != attrs[ino] {
			t.Errorf("%+v became %+v: %v", attrs[ino], at, err)
		}
		w.same(a, ino, data)
		if n := w.hub.calls(server.MethodRecall).Load(); n != recalls {
			t.Fatalf("%d leases were recalled", n-recalls)
		}
	}
	for ino, data := range want {
		w.same(b, ino, data)
	}
	if n := w.b.gets.Load(); n != gets {
		t.Errorf("%d blocks were asked for", n-gets)
	}
}

// between is where a leader's blocks are put, with something that happens before their names come to the log.
type between struct {
	*blocks
	do atomic.Pointer[func()]
}

func (b *between) PutWhole(ctx context.Context, d []byte) (ids.BlockName, error) {
	n, err := b.blocks.Put(ctx, d)
	if f := b.do.Swap(nil); f != nil {
		(*f)()
	}
	return n, err
}

// Whatever happens when the content is in a block and the log does not say so yet: the file is as its
// writers have left it, and in the end it lies in a block that is there.
func TestBetweenBlockAndName(t *testing.T) {
	const size = 3000
	old := strings.Repeat("x", size)
	for name, c := range map[string]struct {
		do   func(w *world, a *Client, ino ids.Inode, fh uint64)
		want string
	}{
		"write": {func(w *world, a *Client, ino ids.Inode, fh uint64) {
			w.write(a, ino, fh, 10, []byte("new"))
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
		}, old[:10] + "new" + old[13:]},
		"truncate": {func(w *world, a *Client, ino ids.Inode, fh uint64) {
			for _, n := range []uint64{1000, size} {
				_, err := a.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: n})
				w.ok(err)
			}
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
		}, old[:1000] + strings.Repeat("\x00", size-1000)},
		"punch": {func(w *world, a *Client, ino ids.Inode, fh uint64) {
			w.ok(a.Fallocate(w.ctx, who, ino, fh, 0, 1000, 3))
		}, strings.Repeat("\x00", 1000) + old[1000:]},
		"rename": {func(w *world, a *Client, _ ids.Inode, _ uint64) {
			w.ok(a.Rename(w.ctx, who, ids.RootInode, "f", ids.RootInode, "g", 0))
			w.ok(a.flusher.settle(w.ctx, who))
		}, old},
		"mode": {func(w *world, a *Client, ino ids.Inode, fh uint64) {
			_, err := a.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
			w.ok(err)
			w.ok(a.flusher.settle(w.ctx, who))
		}, old},
		"collection":     {func(w *world, _ *Client, _ ids.Inode, _ uint64) { w.sweep() }, old},
		"leader's death": {func(w *world, _ *Client, _ ids.Inode, _ uint64) { w.halt(); w.sweep() }, old},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			a := w.client(1)
			ino, fh := w.file(a, "f")
			w.write(a, ino, fh, 0, []byte(old))
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
			store, did := &between{blocks: w.b}, make(chan struct{})
			do := func() { c.do(w, a, ino, fh); close(did) }
			store.do.Store(&do)
			stop := w.eager(store, 1000)
			<-did
			if name == "leader's death" {
				stop()
				if w.inside(ino) != size {
					t.Error("it was named after all")
				}
				stop = w.eager(w.b, 1000)
			}
			defer func() { stop() }()
			w.until(func() bool { return w.inside(ino) < 1000 })
			w.sweep()
			w.whole()
			w.same(w.client(2), ino, []byte(c.want))
			w.same(a, ino, []byte(c.want))
		})
	}
}

// Two nodes change some files at random and read them, while the leader moves all it finds at once, is
// replaced, and blocks that nothing names are forgotten: the files are as plain bytes.
func TestMovedAgainstBytes(t *testing.T) {
	const size, files = 5000, 4
	w := newWorld(t)
	at := []*Client{w.client(1), w.client(2)}
	stop := w.eager(w.b, 300)
	defer func() { stop() }()
	want := map[ids.Inode][]byte{}
	for i := range files {
		ino, _ := w.file(at[0], fmt.Sprint(i))
		want[ino] = nil
	}
	inos := slices.Sorted(maps.Keys(want))
	rng := rand.New(rand.NewPCG(3, 4))
	moved := 0
	for i := range 1500 {
		c, ino := at[rng.IntN(2)], inos[rng.IntN(files)]
		b := want[ino]
		reach := func(n int) { b = append(b, make([]byte, max(0, n-len(b)))...) }
		switch k := rng.IntN(100); {
		case k < 50:
			off, data := rng.IntN(size), bytes.Repeat([]byte{byte(1 + i%255)}, 1+rng.IntN(700))
			fh := w.open(c, ino)
			w.write(c, ino, fh, uint64(off), data)
			c.Release(ino, fh, 0, false)
			reach(off + len(data))
			copy(b[off:], data)
		case k < 55:
			n := rng.IntN(len(b) + 1000)
			_, err := c.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(n)})
			w.ok(err)
			reach(n)
			b = b[:n:n]
		case k < 60:
			off, n := rng.IntN(size), 1+rng.IntN(1000)
			w.ok(c.Fallocate(w.ctx, who, ino, 0, uint64(off), uint64(n), 3))
			clear(b[min(off, len(b)):min(off+n, len(b))])
		case k < 75:
			w.ok(c.flusher.settle(w.ctx, who))
		case k < 95:
			w.same(c, ino, b)
		case k < 98:
			w.sweep()
		default:
			if w.inside(ino) < len(b) {
				moved++
			}
			stop()
			stop = w.eager(w.b, 300)
		}
		want[ino] = b
	}
	for _, c := range at {
		w.ok(c.flusher.settle(w.ctx, who))
	}
	w.sweep()
	w.whole()
	for ino, b := range want {
		w.same(at[0], ino, b)
		w.same(at[1], ino, b)
	}
	if moved == 0 {
		t.Error("nothing was moved")
	}
}

// What finds no room for a block is tried again, and can be read meanwhile.
func TestMovedWhenThereIsRoom(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	data := bytes.Repeat([]byte("x"), 3000)
	w.write(a, ino, fh, 0, data)
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	var tries, room atomic.Int64
	defer w.eager(store{w.b, func() error {
		if tries.Add(1); room.Load() == 0 {
			return errs.NoSpace.Err()
		}
		return nil
	}}, 1000)()
	w.until(func() bool { return tries.Load() > 3 })
	w.same(w.client(2), ino, data)
	room.Store(1)
	w.until(func() bool { return w.inside(ino) == 0 })
	w.same(w.client(3), ino, data)
}

// A file's extents come in pages. What the leader makes one of them meanwhile does not come back over
// what is written later.
func TestMovedBetweenPages(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	const piece, first, last = 30_000, 17, 50 // one after the other they are more than a page
	want := make([]byte, piece*last)
	for i := range last {
		copy(want[i*piece:], bytes.Repeat([]byte{byte(1 + i)}, piece))
		w.write(a, ino, fh, uint64(i*piece), want[i*piece:][:piece])
		w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	}
	a.Release(ino, fh, 0, false)
	b := w.client(2)
	var pages atomic.Int32 // the client also fetches in the background
	late := func(_ ids.Node, m string) error {
		if m != server.MethodExtents {
			return nil
		}
		if pages.Add(1) == 1 {
			at, err := w.st.GetAttr(ino)
			w.ok(err)
			name, err := w.b.Put(w.ctx, want[first*piece:])
			w.ok(err)
			_, _, err = w.rep.Group.Propose(w.ctx, wire.MustMarshal(meta.Command{Fold: []meta.Fold{{Ino: ino, Version: at.Version,
				Extent: meta.Extent{Off: first * piece, Len: (last - first) * piece, Block: &name}}}}))
			w.ok(err)
		}
		return nil
	}
	w.hub.late.Store(&late)
	fh = w.open(b, ino)
	w.same(b, ino, want)
	copy(want[20*piece:], "new")
	w.write(b, ino, fh, 20*piece, []byte("new"))
	w.ok(b.Fsync(w.ctx, who, ino, fh, false))
	w.same(b, ino, want)
	if pages.Load() < 2 || w.inside(ino) > first*piece+3 {
		t.Errorf("%d pages, %d bytes inside", pages.Load(), w.inside(ino))
	}
}
