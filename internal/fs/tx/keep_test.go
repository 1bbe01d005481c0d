package tx

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

func (n *node) references(v ids.Volume, e meta.Extent) (found bool) {
	n.c.must(n.local(v).WalkBlocks(func(b ids.BlockName, _ uint32) bool { found = found || b == *e.Block; return true }))
	return found
}

func TestKeptBlocksOutlastAnAbort(t *testing.T) {
	var dropped atomic.Bool
	var asked atomic.Int32
	c := start(t, 1, func(m *Manager) { m.cfg.Needs = func(string) bool { asked.Add(1); return !dropped.Load() } })
	n, files := c.nodes[0], c.fill()
	w := n.begin()
	e := w.write(files[1], "the only copy")
	c.must(w.Keep(t.Context()))
	if c.quota.Store(1); !errs.Has(w.commit(), errs.NoSpace) { // after the preparation
		t.Fatal("the commit has ignored the quota")
	}
	asked.Store(0)
	testenv.Await(t, "the leader asks repeatedly", func() bool { return asked.Load() > 2 || !n.references(1, e) })
	if committed, err := n.Committed(t.Context(), w.ID(), isOwner); committed || err != nil || !n.references(1, e) {
		t.Fatalf("committed: %v, %v; the block is kept: %v", committed, err, n.references(1, e))
	}
	c.must(n.local(1).Check(func(f meta.Flaw) { t.Error(f) }, func(int) bool { return true }))

	w = n.begin()
	if w.write(files[1], "more"); !errs.Has(w.Keep(t.Context()), errs.NoSpace) {
		t.Error("aborts can exceed the quota without limit")
	}
	c.quota.Store(0)
	c.must(w.Keep(t.Context()))
	c.must(w.commit())
	dropped.Store(true)
	if n.clean(); n.references(1, e) {
		t.Error("the block stays")
	}
}

func TestKeptBlocksOfAnUnresponsiveNodeStayUntilItsRemoval(t *testing.T) {
	var removed atomic.Bool
	var checked atomic.Int32
	c := start(t, 1, func(m *Manager) {
		m.timing.openSilence = 0
		m.cfg.Removed = func(ids.Node) bool { checked.Add(1); return removed.Load() }
	})
	n := c.nodes[0]
	w := n.begin()
	e := w.write(w.create(ids.RootInode, "a", syscall.S_IFREG), "a")
	c.propose(0, meta.Command{Tx: &meta.TxCommand{Step: meta.TxKeep, ID: w.id, Time: 1}}) // long ago
	n.Handle(MethodRunning, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
		return nil, nil, errs.Unavailable.Err()
	})
	testenv.Await(t, "the leader asks repeatedly", func() bool { return checked.Load() > 2 || !n.references(0, e) })
	if !n.references(0, e) {
		t.Fatal("the block is freed")
	}
	removed.Store(true)
	testenv.Await(t, "the block is freed", func() bool { return !n.references(0, e) })
}
