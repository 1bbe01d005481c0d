package client

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// batchingBlocks holds back the first puts until there are want of them, and records the most that ran at once.
type batchingBlocks struct {
	Blocks
	want int
	full chan struct{}

	mu            sync.Mutex
	running, most int
}

func (b *batchingBlocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	b.mu.Lock()
	if b.running++; b.running > b.most {
		if b.most++; b.most == b.want {
			close(b.full)
		}
	}
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.running--
	}()
	select {
	case <-b.full:
		return b.Blocks.Put(ctx, data)
	case <-ctx.Done():
		return ids.BlockName{}, ctx.Err()
	}
}

func TestFlushSharesTheNodesBlocksInFlight(t *testing.T) {
	for others, want := range map[int64]int{0: nodeBlocksAtOnce, nodeBlocksAtOnce: blocksAtOnce} {
		w := newWorld(t)
		c := w.client(1)
		c.flusher.manual.Store(true)
		e, o, err := c.Create(t.Context(), vfs.Request{}, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
		w.ok(err)
		b := &batchingBlocks{Blocks: c.flusher.cfg.Blocks, want: want, full: make(chan struct{})}
		c.backlog.turn <- struct{}{}
		c.flusher.cfg.Blocks = b
		<-c.backlog.turn
		c.flusher.cfg.totals.storing.Add(others)
		c.backlog.limit.Store(maxDirty)
		data, source := make([]byte, ids.MaxBlock), rand.NewChaCha8([32]byte{})
		for i := range uint64(nodeBlocksAtOnce + 2) {
			source.Read(data)
			w.write(c, e.Attr.Ino, o.Handle, i*ids.MaxBlock, data)
		}
		w.ok(c.Fsync(t.Context(), vfs.Request{}, e.Attr.Ino, o.Handle, false))
		if left := c.flusher.cfg.totals.storing.Load(); b.most != want || left != others {
			t.Errorf("beside %d other blocks: %d at once, want %d; %d are counted afterwards", others, b.most, want, left)
		}
	}
}

// A link is shared by the blocks in flight. The window settles where they arrive in time, and follows the link's speed.
func TestWindowFollowsTheLink(t *testing.T) {
	var window storeWindow
	slots := storeSlots{window: &window}
	slots.used.total = new(atomic.Int64)
	for _, link := range []struct {
		block time.Duration // alone
		want  int64
	}{{1700 * time.Millisecond, 1}, {400 * time.Millisecond, 5}, {10 * time.Millisecond, nodeBlocksAtOnce}, {time.Minute, 1}} {
		var inFlight int64
		for range nodeBlocksAtOnce {
			for inFlight = 0; !slots.exhausted(); inFlight++ {
				slots.used.Add(1)
			}
			slots.used.Add(-inFlight)
			window.record(ids.MaxBlock, inFlight, time.Duration(inFlight)*link.block)
			window.record(4096, 1, time.Millisecond)
		}
		if inFlight != link.want {
			t.Errorf("with %v for a block, %d are in flight, want %d", link.block, inFlight, link.want)
		}
	}
}
