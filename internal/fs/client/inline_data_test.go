package client

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// foldBeyond makes the client fold a file with more than n inline bytes, as if the leader did not.
func (fl *flusher) foldBeyond(n int) { fl.foldAt, fl.alwaysFolds = n, true }

// inside returns how much of a file lies inside the metadata.
func (w *world) inside(ino ids.Inode) int {
	w.t.Helper()
	s := w.host.State().NewSnapshot()
	defer s.Close()
	es, _, err := meta.NewView(s, w.rep.Space()).Extents(ino, 0, math.MaxInt, math.MaxInt)
	w.ok(err)
	return carried(es)
}

func carried(es journal.Extents) (n int) {
	for _, e := range es {
		n += len(e.Data)
	}
	return n
}

// same checks what a node reads of a file.
func (w *world) same(c vfs.Tree, ino ids.Inode, want []byte) {
	w.t.Helper()
	got := make([]byte, len(want)+1)
	n, err := c.Read(w.ctx, who, ino, 0, 0, got)
	w.ok(err)
	c.Replied(vfs.OpRead, ino)
	if !bytes.Equal(got[:n], want) {
		i := 0
		for i < min(n, len(want)) && got[i] == want[i] {
			i++
		}
		w.t.Fatalf("%d bytes are read of %d, others from %d on", n, len(want), i)
	}
}

// A file that grows in small pieces, each made durable, lies in blocks but for a little,
// however its writer comes by the lease; who has it open holds no more in memory. Nothing
// else is to be seen of that.
func TestGrownFileIsFolded(t *testing.T) {
	const bound, piece, pieces = 16 << 10, 1000, 60
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	a.flusher.foldBeyond(bound)
	for name, between := range map[string]func(ino ids.Inode, fh uint64, written []byte) uint64{
		"alone":    func(_ ids.Inode, fh uint64, _ []byte) uint64 { return fh },
		"followed": func(ino ids.Inode, fh uint64, written []byte) uint64 { w.same(b, ino, written); return fh },
		"forgotten": func(ino ids.Inode, fh uint64, _ []byte) uint64 {
			a.Release(ino, fh, 0, false)
			a.Forget(ino, 1)
			w.evictNow(a, ino)
			a.inodes.mu.Lock()
			delete(a.inodes.evicted, ino) // as after a garbage collection
			a.inodes.mu.Unlock()
			return w.open(a, ino)
		},
	} {
		t.Run(name, func(t *testing.T) {
			ino, fh := w.file(a, name)
			var want []byte
			for i := range pieces {
				b := bytes.Repeat([]byte{byte(i + 1)}, piece)
				w.write(a, ino, fh, uint64(len(want)), b)
				w.ok(a.Fsync(w.ctx, who, ino, fh, false))
				want = append(append(want, b...), 0) // a hole
				in := a.inodes.get(ino)
				in.mu.Lock()
				seen, held := in.attr, in.content.extents.InlineBytes()
				in.mu.Unlock()
				if n := w.inside(ino); max(n, held) > bound+2*piece {
					t.Fatalf("of %d bytes %d lie in the metadata, %d in memory", len(want), n, held)
				}
				if is, err := w.st.GetAttr(ino); err != nil || is.Size != seen.Size || is.Mtime != seen.Mtime || is.Alloc != uint64(piece*(i+1)) {
					t.Fatalf("%+v here, %+v for others: %v", seen, is, err)
				}
				fh = between(ino, fh, want[:len(want)-1])
			}
			w.same(b, ino, want[:len(want)-1])
		})
	}
}

// A fold fills a block, also when what else is written in small pieces lies before it.
func TestFoldFillsABlock(t *testing.T) {
	w := newTunedWorld(t, func(c *server.Config) { c.Blocks = nil })
	c := w.client(1)
	c.flusher.foldBeyond(ids.MaxBlock)
	ino, fh := w.file(c, "f")
	want := make([]byte, 4096+100*meta.MaxInline)
	for off := 4096; off < len(want); off += meta.MaxInline {
		copy(want, bytes.Repeat([]byte{byte(off >> 15)}, 300))
		copy(want[off:], bytes.Repeat([]byte{byte(off >> 15)}, meta.MaxInline))
		w.write(c, ino, fh, 0, want[:300])
		w.write(c, ino, fh, uint64(off), want[off:][:meta.MaxInline])
		w.ok(c.Fsync(w.ctx, who, ino, fh, false))
		if n := w.inside(ino); n > c.flusher.foldAt+2*meta.MaxInline {
			t.Fatalf("%d bytes lie in the metadata", n)
		}
	}
	blocks := 0
	w.b.m.Range(func(any, any) bool { blocks++; return true })
	if blocks == 0 || blocks > len(want)/ids.MaxBlock {
		t.Errorf("%d blocks for %d bytes", blocks, len(want))
	}
	w.same(w.client(2), ino, want)
}

// What was in a hole does not come back with a ship that does not know of the hole yet.
func TestHoleIsNotFolded(t *testing.T) {
	w := newWorld(t)
	a, g := w.hasty()
	a.flusher.foldBeyond(1000)
	ino, fh := w.file(a, "f")
	want := bytes.Repeat([]byte("x"), 3000)
	w.write(a, ino, fh, 0, want)
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	do := func() {
		w.write(a, ino, fh, 3000, []byte("more"))
		w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	}
	g.after.Store(&do)
	w.ok(a.Fallocate(w.ctx, who, ino, fh, 0, 2000, 3))
	clear(want[:2000])
	w.same(w.client(2), ino, append(want, "more"...))
}

// Nor with one of the next process, while it is not known whether the hole is made.
func TestNextProcessDoesNotFoldHoles(t *testing.T) {
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	ino, fh := w.written(a, strings.Repeat("x", 3000))
	hole := func(l *life) error {
		return l.Fallocate(w.ctx, resentRequest(l.memory, 7), ino, fh, 0, 2000, 3)
	}
	free := sync.OnceFunc(w.hold())
	go hole(a)
	w.until(func() bool { return w.rep.held.Load() > 0 })
	w.rep.hold.Store(nil) // for what comes later
	next := w.born(2, w.kill(a))
	next.root.flusher.foldBeyond(1000)
	next.root.cfg.Blocks = store{w.b, func() error { // the content that it puts there was read before
		free()
		w.until(func() bool { return w.inside(ino) < 3000 })
		return nil
	}}
	go next.Run(w.ctx)
	_, err := next.Write(w.ctx, who, ino, fh, 3000, []byte("more"), vfs.WriteInfo{})
	w.ok(err)
	next.Replied(vfs.OpWrite, ino)
	w.ok(next.Fsync(w.ctx, who, ino, fh, false))
	free()
	w.ok(hole(next))
	w.same(b, ino, append(make([]byte, 2000), strings.Repeat("x", 1000)+"more"...))
}

// Random operations on a file of which much is folded are as on plain bytes, for its writer,
// for others, and for the next process when one is killed, be it between a ship and the
// answer to that.
func TestFoldAgainstBytes(t *testing.T) {
	const size = 40_000
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	a.root.flusher.foldBeyond(1000)
	ino, fh := w.written(a, "")
	rng := rand.New(rand.NewPCG(7, 8))
	var want []byte
	reach := func(n int) {
		want = append(want, make([]byte, max(0, n-len(want)))...)
	}
	folded, kills := false, 0
	for i := range 600 {
		switch k := rng.IntN(100); {
		case k < 60:
			off := len(want) + rng.IntN(50)
			if rng.IntN(3) == 0 || off > size {
				off = rng.IntN(size)
			}
			data := bytes.Repeat([]byte{byte(1 + i%255)}, 1+rng.IntN(700))
			_, err := a.Write(w.ctx, who, ino, fh, uint64(off), data, vfs.WriteInfo{})
			w.ok(err)
			a.Replied(vfs.OpWrite, ino)
			reach(off + len(data))
			copy(want[off:], data)
		case k < 65:
			n := rng.IntN(len(want) + 1000)
			_, err := a.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(n)})
			w.ok(err)
			reach(n)
			want = want[:n:n]
		case k < 70:
			off, n := rng.IntN(size), 1+rng.IntN(3000)
			w.ok(a.Fallocate(w.ctx, who, ino, fh, uint64(off), uint64(n), 3))
			clear(want[min(off, len(want)):min(off+n, len(want))])
		case k < 90:
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
		case k < 95:
			w.same(b, ino, want)
		case k < 97:
			w.same(a, ino, want)
		case k == 97:
			if rng.IntN(2) == 0 && !a.root.backlog.clean() {
				a.port.last.Store(true)
				go a.Fsync(w.ctx, who, ino, fh, false)
				w.until(a.port.dead.Load)
			}
			next := w.born(2, w.kill(a))
			next.root.flusher.foldBeyond(a.root.flusher.foldAt)
			go next.Run(w.ctx)
			a = next
			kills++
		}
		w.b.m.Range(func(any, any) bool { folded = true; return false }) // nothing else is large enough
	}
	w.same(a, ino, want)
	w.same(b, ino, want)
	if at, err := w.st.GetAttr(ino); err != nil || at.Size != uint64(len(want)) || !folded || kills == 0 {
		t.Errorf("%d bytes of %d, folded %v, killed %d times: %v", at.Size, len(want), folded, kills, err)
	}
}

// store is one that does something before it takes a block, or does not take it.
type store struct {
	*blocks
	before func() error
}

func (s store) PutWhole(ctx context.Context, d []byte) (ids.BlockName, error) {
	return s.Put(ctx, d)
}

func (s store) Put(ctx context.Context, d []byte) (ids.BlockName, error) {
	if err := s.before(); err != nil {
		return ids.BlockName{}, err
	}
	return s.blocks.Put(ctx, d)
}

// Who cannot store blocks can still make small changes durable.
func TestShipGoesWithoutFold(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	c.flusher.foldBeyond(100)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, make([]byte, 1000))
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	asked := false
	c.cfg.Blocks = store{w.b, func() error { asked = true; return errs.NoSpace.Err() }}
	w.write(c, ino, fh, 1000, make([]byte, 1000))
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	if n := w.inside(ino); n != 2000 || !asked {
		t.Errorf("%d bytes lie in the metadata; asked to store a block: %v", n, asked)
	}
}
