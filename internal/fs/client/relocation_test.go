package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// compactable lets a leader compact the world's blocks.
type compactable struct {
	*blocks
	during func() // runs between a pass's planning and its commit
	copied atomic.Int64
	off    atomic.Bool // Put fails

	full      bool         // the disks have no free space
	looks     atomic.Int64 // calls of Collected, of which a pass makes one
	collected atomic.Int64 // a clock.Instant
}

func (b *compactable) Borrow(ctx context.Context, n ids.BlockName, _ bool) ([]byte, func(), error) {
	data, err := b.Get(ctx, n)
	return data, func() {}, err
}

func (b *compactable) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	if b.during(); b.off.Load() {
		return ids.BlockName{}, errs.Unavailable.Err()
	}
	b.copied.Add(int64(len(data)))
	return b.blocks.Put(ctx, data)
}

func (b *compactable) Sizes(_ context.Context, names []ids.BlockName) (sizes []uint32, _ error) {
	for _, n := range names {
		data, _, _ := b.Near(context.Background(), n)
		sizes = append(sizes, uint32(len(data)))
	}
	return sizes, nil
}

func (b *compactable) Room() uint64 {
	if b.full {
		return 0
	}
	return 1 << 40
}

func (*compactable) Ample() bool { return false }

func (b *compactable) Collected() clock.Instant {
	b.looks.Add(1)
	return clock.Instant(b.collected.Load())
}

// compacting replaces the leader with one that starts with a compaction pass.
func (w *world) compacting(b *compactable) (stop func()) {
	w.tune = func(c *server.Config) { c.FoldAfter, c.Blocks = 60*time.Millisecond, b }
	w.halt()
	var wg sync.WaitGroup
	w.serve(&wg)
	return func() { w.halt(); wg.Wait() }
}

// held returns the bytes of all blocks after a collection.
func (w *world) held() (bytes int) {
	w.sweep()
	w.b.m.Range(func(_, data any) bool { bytes += len(data.([]byte)); return true })
	return bytes
}

// named returns the bytes of the blocks that the volume names.
func (w *world) named() (bytes int) {
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	seen := map[ids.BlockName]bool{}
	w.ok(meta.NewView(snap, w.rep.Space()).WalkBlocks(func(b ids.BlockName, _ uint32) bool {
		if data, _, _ := w.b.Near(w.ctx, b); !seen[b] {
			seen[b], bytes = true, bytes+len(data)
		}
		return true
	}))
	return bytes
}

func randomBytes(r *rand.Rand, n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(r.Uint32()), byte(r.Uint32()), byte(r.Uint32()), byte(r.Uint32())}).Read(b)
	return b
}

// An open file is overwritten, punched and truncated between the planning and the commit of compactions, whose old
// blocks are collected at once. It always reads as its model does.
func TestCompactionAgainstModel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(1, 1))
	c := w.client(1)
	const size = 4 << 20
	ino, fh := w.file(c, "image")
	model := randomBytes(r, size)
	w.write(c, ino, fh, 0, model)
	change := func() {
		off := r.IntN(size - 1)
		n := 1 + r.IntN(min(size-off, []int{5000, 100_000}[r.IntN(2)]))
		switch k := r.IntN(40); {
		case k < 30:
			copy(model[off:], randomBytes(r, n))
			w.write(c, ino, fh, uint64(off), model[off:off+n])
		case k < 35:
			w.ok(c.Fallocate(w.ctx, who, ino, fh, uint64(off), uint64(n), punchHole))
			clear(model[off : off+n])
		case k < 39:
			w.ok(c.Fsync(w.ctx, who, ino, fh, false))
		default:
			for _, to := range []int{size - n, size} {
				_, err := c.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(to)})
				w.ok(err)
			}
			clear(model[size-n:])
		}
	}
	for range 4 {
		for range 100 {
			change()
		}
		w.ok(c.flusher.settle(w.ctx, who))
		before, err := w.totals()
		w.ok(err)
		planned, proceed := make(chan struct{}), make(chan struct{})
		b := &compactable{blocks: w.b, during: sync.OnceFunc(func() { close(planned); <-proceed })}
		stop := w.compacting(b)
		<-planned
		for range 30 {
			change()
		}
		w.ok(c.flusher.settle(w.ctx, who))
		close(proceed)
		w.until(func() bool {
			change()
			u, err := w.totals()
			return err == nil && u.Relocations > before.Relocations
		})
		b.off.Store(true) // or this leader might leave the next one nothing to compact
		w.ok(c.flusher.settle(w.ctx, who))
		w.sweep()
		w.same(c, ino, model)
		defer stop()
	}
	defer w.compacting(&compactable{blocks: w.b, during: func() {}})()
	w.until(func() bool { u, err := w.totals(); return err == nil && w.named() <= int(u.Bytes)*11/10 })
	w.same(w.client(2), ino, model)
}

// While no collection succeeds, all passes together copy no more than one may. A collection lets them continue.
func TestCompactionWaitsForCollection(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(3, 3))
	c := w.client(1)
	const blocks, keep, budget = 64, ids.MaxBlock * 3 / 4, 32 << 20
	ino, fh := w.file(c, "image")
	for i := range uint64(blocks) {
		w.write(c, ino, fh, i*ids.MaxBlock, randomBytes(r, ids.MaxBlock))
		w.ok(c.Fallocate(w.ctx, who, ino, fh, i*ids.MaxBlock+keep, ids.MaxBlock-keep, punchHole))
	}
	b := &compactable{blocks: w.b, during: func() {}, full: true}
	defer w.compacting(b)()
	// Compaction rests in proportion to its work, so on a busy machine only each step has a deadline.
	await := func(done func() bool) {
		for !done() {
			n := b.copied.Load()
			if n > 2*blocks*keep {
				t.Fatalf("compaction does not end after %d bytes", n)
			}
			w.until(func() bool { return b.copied.Load() > n || done() })
		}
	}
	await(func() bool { return b.looks.Load() > 3 || b.copied.Load() > budget })
	if n := b.copied.Load(); n == 0 || n > budget {
		t.Fatalf("%d bytes were copied without a collection", n)
	}
	b.collected.Store(int64(clock.Now()))
	await(func() bool { return w.named() <= blocks*keep*11/10 })
}

// Compaction changes no attribute, recalls no lease, and copies once what a file shares with its snapshots. A
// client that keeps the file open stops holding the old blocks, and one that has cached them reads on.
func TestCompactionIsInvisible(t *testing.T) {
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(2, 2))
	writer, reader := w.client(1), w.client(2)
	const size, keep = 4 << 20, 64 << 10
	var inos []ids.Inode
	var models [][]byte
	for i := range 2 {
		ino, fh := w.file(writer, fmt.Sprint(i))
		model := randomBytes(r, size)
		w.write(writer, ino, fh, 0, model)
		for off := 0; off < size; off += ids.MaxBlock {
			w.ok(writer.Fallocate(w.ctx, who, ino, fh, uint64(off+keep), ids.MaxBlock-keep, punchHole))
			clear(model[off+keep : off+ids.MaxBlock])
		}
		inos, models = append(inos, ino), append(models, model)
	}
	for i := range 3 { // each snapshot keeps another cut of the same blocks
		_, _, err := w.rep.Group.Propose(w.ctx, wire.MustMarshal(meta.Command{Snapshot: &meta.TakeSnapshot{Name: fmt.Sprint(i)}}))
		w.ok(err)
		w.ok(writer.Fallocate(w.ctx, who, inos[0], w.open(writer, inos[0]), uint64(i*100), 100, punchHole))
		clear(models[0][i*100:][:100])
	}
	w.same(writer, inos[0], models[0])
	w.open(reader, inos[1])
	w.same(reader, inos[1], models[1])
	attrs := func() (out []meta.Attr) {
		for _, ino := range inos {
			a, err := w.st.GetAttr(ino)
			w.ok(err)
			a.Atime = 0 // reads set it
			out = append(out, a)
		}
		return out
	}
	before, recalls := attrs(), w.hub.calls(server.MethodRecall).Load()

	b := &compactable{blocks: w.b, during: func() {}}
	defer w.compacting(b)()
	const live = 2 * size / ids.MaxBlock * keep
	w.until(func() bool { return w.named() == live })
	if held := w.held(); held != live || b.copied.Load() != live {
		t.Errorf("%d bytes were copied and %d are held, for %d live ones", b.copied.Load(), held, live)
	}
	w.same(reader, inos[1], models[1])
	w.until(func() bool {
		in := writer.inodes.get(inos[0])
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.content.extents.Complete() && !slices.ContainsFunc(in.content.extents.All(), func(e meta.Extent) bool { _, _, there := w.b.Near(w.ctx, *e.Block); return !there })
	})
	w.same(writer, inos[0], models[0])
	if after := attrs(); !slices.Equal(after, before) || w.hub.calls(server.MethodRecall).Load() != recalls {
		t.Errorf("%+v became %+v, with %d recalls", before, after, w.hub.calls(server.MethodRecall).Load()-recalls)
	}
}
