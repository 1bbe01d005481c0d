package client

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// rangedBlocks counts the bytes that a block store without a cache would read.
type rangedBlocks struct {
	Blocks
	whole, ranged, calls atomic.Int64
}

func (b *rangedBlocks) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	data, err := b.Blocks.Get(ctx, name)
	b.whole.Add(int64(len(data)))
	return data, err
}

func (b *rangedBlocks) ReadRanges(ctx context.Context, ranges []blockrange.Range) (int, error) {
	b.calls.Add(1)
	for i, r := range ranges {
		source := blockrange.Getter(b)
		if !r.Most(ids.MaxBlock) {
			source = b.Blocks
			b.ranged.Add(int64(len(r.Dst)))
		}
		data, err := source.Get(ctx, r.Name)
		if err != nil {
			return i, err
		}
		if err := r.Fill(data); err != nil {
			return i, err
		}
	}
	return 0, nil
}

func TestWhichReadsGetWholeBlocks(t *testing.T) {
	t.Parallel()
	const page, size = blockrange.PageSize, 4 * ids.MaxBlock
	w := newWorld(t)
	c := w.manualClient(2) // a background flush could leave so few pages of a pass that they are stored inline
	store := &rangedBlocks{Blocks: w.b}
	c.cfg.Blocks = store
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(data)
	fresh, fh := w.file(c, "fresh")
	w.write(c, fresh, fh, 0, data)
	small, fh := w.file(c, "small")
	w.write(c, small, fh, 0, data[:ids.MaxBlock/2])
	aged, fh := w.file(c, "aged")
	for pass := range 4 {
		for off := pass * page; off < size; off += 4 * page {
			w.write(c, aged, fh, uint64(off), data[off:off+page])
		}
		w.ok(c.flusher.settle(w.ctx, who))
	}

	for _, tc := range []struct {
		name         string
		ino          ids.Inode
		n            int
		offs         []int
		ranged, call int64
		whole        bool
	}{
		{"random pages", fresh, page, []int{2_000_001, 5, 3 << 20}, 3 * page, 3, false},
		{"whole blocks", fresh, ids.MaxBlock, []int{0, 1 << 20}, 0, 0, true},
		{"a small file", small, page, []int{page}, 0, 0, true},
		{"an aged image in sequence", aged, ids.MaxBlock, []int{0, 1 << 20, 2 << 20}, 3 << 20, 3, false},
	} {
		o, err := c.Open(w.ctx, inProcess, tc.ino, syscall.O_RDONLY, false)
		w.ok(err)
		store.whole.Store(0)
		store.ranged.Store(0)
		store.calls.Store(0)
		for _, off := range tc.offs {
			got := make([]byte, tc.n)
			_, err := c.Read(w.ctx, inProcess, tc.ino, o.Handle, uint64(off), got)
			w.ok(err)
			if c.Replied(vfs.OpRead, tc.ino); !bytes.Equal(got, data[off:off+tc.n]) {
				t.Fatalf("%s: wrong bytes at %d", tc.name, off)
			}
		}
		w.until(func() bool { return c.content.readingAhead.Load() == 0 })
		if store.ranged.Load() != tc.ranged || store.calls.Load() != tc.call || (store.whole.Load() > 0) != tc.whole {
			t.Errorf("%s: %d bytes by range in %d calls, and %d in whole blocks", tc.name, store.ranged.Load(), store.calls.Load(), store.whole.Load())
		}
	}
}
