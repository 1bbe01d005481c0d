package multiraft

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
)

// stuckLedger applies a command only when it is released.
type stuckLedger struct {
	ledger
	entered, release chan struct{}
}

func (m *stuckLedger) Apply(b *pebble.Batch, s Space, index uint64, cmd []byte) any {
	close(m.entered)
	<-m.release
	return m.ledger.Apply(b, s, index, cmd)
}

func TestLongApplyStallsOnlyItsGroup(t *testing.T) {
	stuck := &stuckLedger{entered: make(chan struct{}), release: make(chan struct{})}
	nd := start(t, newNetwork(), 1, vfs.NewMem(), func(h *Host) {
		bootstrap(t, h, 1)
		if err := h.Bootstrap(tg+1, []ids.Node{1}); err != nil {
			t.Fatal(err)
		}
		if _, err := h.Open(tg+1, stuck); err != nil {
			t.Fatal(err)
		}
	})
	defer close(stuck.release)
	ctx, slow := testCtx(t), nd.h.Group(tg+1)
	if _, err := slow.ReadIndex(ctx); err != nil {
		t.Fatal(err)
	}
	go slow.Propose(ctx, []byte("slow"))
	<-stuck.entered
	if _, err := applyOnce(ctx, []*node{nd}, "fast"); err != nil {
		t.Fatal(err)
	}
}

func TestBacklogStopsOnlyItsGroup(t *testing.T) {
	d := newDorm(t, 2)
	for _, n := range []ids.Node{2, 3} {
		d.group(n, 10).addBacklog(maxBacklog)
	}
	d.write(11)
	if d.hops(d.hosts[1].Propose(d.group(1, 10), []byte("x"))) >= 0 {
		t.Error("followers with a full backlog took an entry")
	}
}

func TestCacheFollowsMemory(t *testing.T) {
	for memory, want := range map[uint64]int64{0: cacheBytes, 2 << 30: cacheBytes, 32 << 30: 256 << 20, 4 << 40: maxCacheBytes} {
		h, err := New(Config{Self: 1, Dir: "/d", Transport: captured{}, FS: vfs.NewMem(), Memory: memory})
		if err != nil {
			t.Fatal(err)
		}
		if got := h.stateOpts.Cache.MaxSize(); got != want {
			t.Errorf("with %d bytes of memory: a cache of %d, want %d", memory, got, want)
		}
		memtable := int64(h.stateOpts.MemTableSize)
		if blocks := want - 2*memtable - 2*memtableBytes; blocks < want/3 || (memtable == maxStateMemtable) != (want > cacheBytes) {
			t.Errorf("with %d bytes of memory: memtables of %d leave %d for blocks", memory, memtable, blocks)
		}
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	}
}
