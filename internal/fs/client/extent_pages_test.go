package client

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"unsafe"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const seekData, seekHole = 3, 4

// meter is a node's port that counts the leader's replies.
type meter struct {
	port
	pages, bytes atomic.Int64
	extents      atomic.Int64 // in all pages
}

func (m *meter) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if method == server.MethodExtents {
		m.pages.Add(1)
	}
	data, err := m.port.Call(ctx, to, method, req, data, resp)
	if r, ok := resp.(*server.ExtentsReply); ok && err == nil {
		m.extents.Add(int64(len(r.Extents)))
	}
	if err == nil && resp != nil && method != server.MethodRenew && method != server.MethodRenewSet {
		m.bytes.Add(int64(len(wire.MustMarshal(resp))))
	}
	return data, err
}

// take returns the counts since its last call.
func (m *meter) take() (pages, bytes int64) { return m.pages.Swap(0), m.bytes.Swap(0) }

func (w *world) meteredClient(n ids.Node) (*Client, *meter) {
	m := &meter{port: port{w.hub, n}}
	return w.clientAt(m, n), m
}

// image is a file of equal extents, each of which begins with its number.
type image struct {
	ino           ids.Inode
	extents, each int
}

func (im image) extent(i int) []byte {
	return binary.BigEndian.AppendUint32(make([]byte, 0, im.each), uint32(i))[:im.each]
}

// newImage commits an image. Every inlineEvery-th extent is inline, unless that is 0.
func (w *world) newImage(name string, extents, each, inlineEvery int) image {
	c := w.client(ids.Node(10 + w.files())) // a new node for each image
	ino, fh := w.file(c, name)
	c.Release(ino, fh, 0, false)
	im := image{ino, extents, each}
	batch, _ := w.newBatch(c, 0)
	var es []meta.Extent
	inline := 0
	for first := 0; first < extents; first += 32 {
		var block ids.BlockName
		var data []byte
		for i := first; i < min(first+32, extents); i++ {
			e := meta.Extent{Off: uint64(i * each), Len: uint32(each), Block: &block, From: uint32(len(data))}
			if inlineEvery > 0 && i%inlineEvery == 0 {
				e.Block, e.From, e.Data, inline = nil, 0, im.extent(i), inline+each
			}
			es, data = append(es, e), append(data, im.extent(i)...)
		}
		block, _ = w.b.Put(w.ctx, data)
		if len(es) >= 2048 || inline > 256<<10 || first+32 >= extents {
			w.commit(batch, 0, nil, meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: es})
			es, inline = nil, 0
		}
	}
	return im
}

// wantExtents reads n extents of an image from the i-th on.
func (w *world) wantExtents(c *Client, im image, i, n int) {
	w.t.Helper()
	got := make([]byte, n*im.each)
	_, err := c.Read(w.ctx, who, im.ino, 0, uint64(i*im.each), got)
	w.ok(err)
	c.Replied(vfs.OpRead, im.ino)
	for part := range slices.Chunk(got, im.each) {
		if !bytes.Equal(part, im.extent(i)) {
			w.t.Fatalf("extent %d begins with %x", i, part[:4])
		}
		i++
	}
}

// cached calls f with a file's cached extents.
func cached[T any](c *Client, ino ids.Inode, f func(*journal.ExtentMap) T) T {
	in := c.inodes.get(ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	return f(&in.content.extents)
}

func TestReadsFetchFewExtents(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ extents, each, inlineEvery int }{
		"blocks": {40_000, 128, 0},
		"inline": {2000, 4096, 1},
		"mixed":  {20_000, 512, 3},
	} {
		t.Run(name, func(t *testing.T) {
			w, r := newWorld(t), rand.New(rand.NewPCG(1, 0))
			im := w.newImage("f", tc.extents, tc.each, tc.inlineEvery)
			c, m := w.meteredClient(1)
			_, err := c.Lookup(w.ctx, who, ids.RootInode, "f")
			w.ok(err)
			w.wantExtents(c, im, im.extents/2, 1)
			if _, n := m.take(); n > 256<<10 {
				t.Errorf("the first read fetched %d bytes", n)
			}
			for range 100 {
				w.wantExtents(c, im, r.IntN(im.extents), 1)
			}
			if pages, n := m.take(); pages > 100 || n > 100*8<<10 {
				t.Errorf("100 random reads fetched %d pages with %d bytes", pages, n)
			}

			c, m = w.meteredClient(2)
			c.content.trimAt = 4 << 20
			for i := 0; i < im.extents; i += 8 {
				w.wantExtents(c, im, i, 8)
			}
			if pages, _ := m.take(); pages > int64(im.extents/2048+im.extents*im.each/maxPage+5) {
				t.Errorf("a sequential read fetched %d pages", pages)
			}
			if n := cached(c, im.ino, (*journal.ExtentMap).Memory); n > c.content.trimAt {
				t.Errorf("the extents take %d bytes", n)
			}
			c.sweeper.shedExtents(c.inodes.all(), 1<<20)
			if n := cached(c, im.ino, (*journal.ExtentMap).Memory); n > 0 {
				t.Errorf("after a sweep, the extents take %d bytes", n)
			}
			w.wantExtents(c, im, im.extents-1, 1)
		})
	}
}

// A small file needs one request wherever it is read, and no state beside its extents.
func TestSmallFileIsLoadedAtOnce(t *testing.T) {
	t.Parallel()
	w := newTunedWorld(t, func(c *server.Config) { c.Blocks = nil }) // so that inline data stays inline
	im := w.newImage("f", 24, meta.MaxInline, 1)
	c, m := w.meteredClient(1)
	w.wantExtents(c, im, 20, 1)
	w.wantExtents(c, im, 0, 24)
	in := c.inodes.get(im.ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	if pages, _ := m.take(); pages != 1 || in.content.paging != nil || in.content.extents.Memory() > 0 || unsafe.Sizeof(in.content) > 64 {
		t.Errorf("%d pages, %d bytes of state: %+v", pages, unsafe.Sizeof(in.content), in.content.paging)
	}
}

// It counts for the whole process, so it does not run in parallel.
func TestOverwriteDoesNotGrowWithExtents(t *testing.T) {
	cost := func(extents int) (allocated, keys, fetched uint64) {
		w, r := newWorld(t), rand.New(rand.NewPCG(1, 0))
		im := w.newImage("f", extents, 128, 0)
		c, m := w.meteredClient(1)
		fh := w.open(c, im.ino)
		w.wantExtents(c, im, 0, extents)
		w.caughtUp(c, im.ino)
		overwrite := func(n int) {
			for i := range n {
				// Each splits two extents.
				if w.write(c, im.ino, fh, uint64(r.IntN(extents-1)*im.each+r.IntN(im.each)), im.extent(i)); i%16 == 15 {
					w.ok(c.Fsync(w.ctx, who, im.ino, fh, false))
				}
			}
		}
		overwrite(16)
		m.take()
		keys = kv.KeysRead()
		var rounds []uint64
		for range 21 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			overwrite(16)
			runtime.ReadMemStats(&after)
			rounds = append(rounds, after.TotalAlloc-before.TotalAlloc)
		}
		slices.Sort(rounds) // some have grown the database's memory table
		pages, _ := m.take()
		return rounds[len(rounds)/2], kv.KeysRead() - keys, uint64(pages)
	}
	fewBytes, fewKeys, _ := cost(1000)
	manyBytes, manyKeys, pages := cost(50_000)
	if manyBytes > fewBytes*3/2 || manyKeys > fewKeys*3/2 || pages > 0 {
		t.Errorf("allocated bytes grew from %d to %d, and keys read from %d to %d; %d pages were fetched", fewBytes, manyBytes, fewKeys, manyKeys, pages)
	}
}

// A file is changed between the leader's replies and their arrival, while hardly anything stays cached.
func TestPagesAgainstModel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(ownSeed(t), 0))
	im := w.newImage("f", 6000, 256, 5)
	var model []byte
	for i := range im.extents {
		model = append(model, im.extent(i)...)
	}
	size := len(model)
	isData := bytes.Repeat([]byte{1}, size)
	c := w.client(1)
	c.content.trimAt, c.content.keepUpTo = 64<<10, 1 // only this goroutine's requests may change the model
	fh := w.open(c, im.ino)
	change := func(near int) {
		off := min(max(0, near+r.IntN(8000)-2000), size-1)
		n := 1 + r.IntN(min(size-off, 3000))
		switch k := r.IntN(10); {
		case k < 6:
			copy(model[off:], randomBytes(r, n))
			copy(isData[off:], bytes.Repeat([]byte{1}, n))
			w.write(c, im.ino, fh, uint64(off), model[off:off+n])
			n = 0
		case k < 9:
			w.ok(c.Fallocate(w.ctx, who, im.ino, fh, uint64(off), uint64(n), punchHole))
		default:
			off = size - n
			for _, to := range []int{off, size} {
				_, err := c.SetAttr(w.ctx, who, im.ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(to)})
				w.ok(err)
			}
		}
		clear(model[off : off+n])
		clear(isData[off : off+n])
		w.ok(c.Fsync(w.ctx, who, im.ino, fh, false))
	}
	var asked atomic.Int32
	var near atomic.Int64
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if off := near.Load(); method == server.MethodExtents && off >= 0 && near.CompareAndSwap(off, -1) {
			asked.Add(1)
			change(int(off))
			change(int(off))
		}
		return nil
	}))
	for range 60 {
		off := r.IntN(size)
		if r.IntN(5) == 0 {
			off = size - 1 - r.IntN(5000)
		}
		got := make([]byte, 1+r.IntN(min(size-off, 20_000)))
		near.Store(int64(off))
		_, err := c.Read(w.ctx, who, im.ino, fh, uint64(off), got)
		near.Store(-1)
		w.ok(err)
		if c.Replied(vfs.OpRead, im.ino); !bytes.Equal(got, model[off:off+len(got)]) {
			t.Fatalf("%d bytes at %d differ", len(got), off)
		}
		off = r.IntN(size)
		for whence, kind := range map[uint32]byte{seekData: 1, seekHole: 0} {
			want, wantErr := size, error(nil)
			if i := bytes.IndexByte(wholePages(isData)[off:], kind); i >= 0 {
				want = off + i
			} else if whence == seekData {
				want, wantErr = 0, syscall.ENXIO
			}
			if at, err := c.Seek(w.ctx, who, im.ino, fh, uint64(off), whence); at != uint64(want) || err != wantErr {
				t.Fatalf("seek %d from %d: %d, %v; want %d, %v", whence, off, at, err, want, wantErr)
			}
		}
	}
	if w.same(c, im.ino, model); asked.Load() < 15 {
		t.Errorf("only %d pages raced with changes", asked.Load())
	}
	w.same(w.client(2), im.ino, model)
}

// wholePages widens the data in a map of a file to the pages that it touches.
func wholePages(isData []byte) (pages []byte) {
	for page := range slices.Chunk(isData, 4096) {
		pages = append(pages, bytes.Repeat([]byte{byte(min(bytes.IndexByte(page, 1)+1, 1))}, len(page))...)
	}
	return pages
}

// relocate moves all extents of an image that are in blocks, and collects the old blocks.
func (w *world) relocate(im image) {
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	all, _, err := meta.NewView(snap, w.rep.Space()).Extents(im.ino, 0, 1<<30, 1<<30)
	w.ok(err)
	for some := range slices.Chunk(all, meta.MaxMoves) {
		var moves []meta.Move
		var data []byte
		for _, e := range some {
			old, err := w.b.Get(w.ctx, *e.Block)
			w.ok(err)
			moves, data = append(moves, meta.Move{Ino: im.ino, Old: e, At: uint32(len(data))}), append(data, old[e.From:][:e.Len]...)
		}
		name, _ := w.b.Put(w.ctx, data)
		for i := range moves {
			moves[i].To = name
		}
		_, _, err := w.rep.Group.Propose(w.ctx, wire.MustMarshal(meta.Command{Relocate: &meta.Relocate{Moves: moves}}))
		w.ok(err)
	}
	w.sweep()
}

// A relocation makes a client fetch nothing of a large file that it does not keep. One failed read drops its outdated extents.
func TestRelocationOfLargeFile(t *testing.T) {
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(1, 0))
	im := w.newImage("f", maxWhole+1000, 128, 0)
	c, m := w.meteredClient(1)
	c.content.keepUpTo = 1
	w.open(c, im.ino)
	w.wantExtents(c, im, 0, im.extents)
	m.take()
	w.relocate(im)
	in := c.inodes.get(im.ino)
	w.until(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return !in.content.protected()
	})
	if pages, _ := m.take(); pages > 0 {
		t.Errorf("the relocation cost %d pages", pages)
	}
	before := w.b.gets.Load()
	for range 100 {
		w.wantExtents(c, im, r.IntN(im.extents), 1)
	}
	if _, n := m.take(); n > 100*4<<10 || w.b.gets.Load()-before != 101 {
		t.Errorf("100 random reads fetched %d bytes of metadata and %d blocks", n, w.b.gets.Load()-before)
	}
}

// Read-ahead loads the extents that it needs.
func TestReadAheadBeyondLoadedExtents(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", 20_000, 128, 0)
	c := w.client(1)
	o, err := c.Open(w.ctx, inProcess, im.ino, syscall.O_RDONLY, false)
	w.ok(err)
	const first, each = 1 << 20, 256 << 10
	for i := range uint64(2) {
		_, err := c.Read(w.ctx, inProcess, im.ino, o.Handle, first+i*each, make([]byte, each))
		w.ok(err)
		c.Replied(vfs.OpRead, im.ino)
	}
	w.until(func() bool { return c.content.readingAhead.Load() == 0 })
	if !cached(c, im.ino, func(m *journal.ExtentMap) bool { return m.Known(first, first+4*each) }) {
		t.Error("the extents ahead of the reader are unknown")
	}
}

// Inline data beyond the extents that one search loads is folded too, although the writer keeps losing its lease.
func TestFoldSearchesLargeFile(t *testing.T) {
	t.Parallel()
	w := newTunedWorld(t, func(c *server.Config) { c.Blocks = nil }) // only the writer folds
	const bound, piece = 16 << 10, 4 << 10
	im := w.newImage("f", 2*maxWhole, 16, 0)
	a, b := w.client(1), w.client(2)
	a.flusher.foldBeyond(bound)
	a.content.keepUpTo = 1 // or the background could load the file first
	fh := w.open(a, im.ino)
	for i := range 128 { // a search also ends when its time is up, so a slow machine needs more of them
		w.write(a, im.ino, fh, uint64(im.extents*im.each+i*piece), bytes.Repeat([]byte{byte(i)}, piece))
		w.ok(a.Fsync(w.ctx, who, im.ino, fh, false))
		_, err := b.GetAttr(w.ctx, who, im.ino)
		if w.ok(err); w.inside(im.ino) <= (i+1)*piece-bound {
			return
		}
	}
	t.Errorf("%d bytes are inline", w.inside(im.ino))
}

// Concurrent readers of a small file share one request.
func TestReadersShareAPage(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", 100, 4096, 0)
	c, m := w.meteredClient(1)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() { w.wantExtents(c, im, 10*i, 1) })
	}
	if wg.Wait(); m.pages.Load() != 1 {
		t.Errorf("%d pages", m.pages.Load())
	}
}
