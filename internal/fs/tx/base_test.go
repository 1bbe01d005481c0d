package tx

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// loans counts the snapshots that a node keeps for node 1.
func (n *node) loans() (count int) {
	n.holder.mu.Lock()
	defer n.holder.mu.Unlock()
	for key := range n.holder.loans {
		if key.to == 1 {
			count++
		}
	}
	return count
}

// restart loses the node's pins, and the streams that node 1 has to it.
func (n *node) restart(w *work) {
	n.holder.mu.Lock()
	defer n.holder.mu.Unlock()
	for key := range n.holder.loans {
		n.holder.end(key)
	}
	for _, p := range w.base.cut.pins {
		if p.node == n.id {
			p.Close()
		}
	}
}

// remoteReader returns a transaction of node 1 that has read "f" in volume 1 from another node. The file "far" is too
// far from that to be cached.
func remoteReader(t *testing.T) (c *cluster, w *work, f, far ids.Inode) {
	c = start(t, 3)
	f, w = c.fill()[1], c.nodes[0].begin()
	first, err := w.Reserve(w.ctx, 1, 500)
	c.must(err)
	for i := range ids.Inode(500) {
		far = first + i
		w.add(meta.Op{Kind: meta.OpCreate, Parent: f.Volume().Root(), Name: fmt.Sprint("g", i), Ino: far, Mode: syscall.S_IFREG | 0o666})
	}
	c.must(w.commit())
	for _, n := range c.nodes { // so that all pins have it
		c.must(n.barrier(t.Context(), 1))
		testenv.Await(t, "earlier pins are released", func() bool { return n.loans() == 0 })
	}
	w = c.nodes[0].begin()
	testenv.Await(t, "both holders have a pin", func() bool { return c.nodes[1].loans() > 0 && c.nodes[2].loans() > 0 })
	if got := w.get(1); got != 1000 {
		t.Fatal(got)
	}
	return c, w, f, far
}

func (w *work) size(ino ids.Inode) (uint64, error) {
	base, err := w.Base(w.ctx, ino.Volume())
	w.c.must(err)
	a, err := base.GetAttr(ino)
	return a.Size, err
}

func (w *work) wantSize(ino ids.Inode, want uint64) {
	w.c.Helper()
	if got, err := w.size(ino); got != want || err != nil {
		w.c.Fatalf("the size is %d, want %d: %v", got, want, err)
	}
}

func (n *node) resize(ino ids.Inode, size uint64) {
	w := n.begin()
	w.add(meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: meta.SetSize, Size: size})
	n.c.must(w.commit())
}

func TestBaseOutlastsItsNode(t *testing.T) {
	t.Parallel()
	c, w, _, far := remoteReader(t)
	c.nodes[1].resize(far, 5)
	c.nodes[w.base.cut.states[1].pin.node-1].off.Store(true)
	w.wantSize(far, 0)
	w.set(1, 7)
	if c.must(w.commit()); c.nodes[0].numbers()[1] != 7 {
		t.Error("the commit is missing")
	}
}

func TestBaseOutlastsBrokenConnections(t *testing.T) {
	t.Parallel()
	c, w, _, far := remoteReader(t)
	c.nodes[1].resize(far, 5)
	c.nodes[0].breaks.Store(1)
	if w.wantSize(far, 0); c.nodes[0].breaks.Load() > 0 {
		t.Error("nothing was read")
	}
	c.nodes[0].off.Store(true) // so that the holders miss the release
	w.Close()
	c.nodes[0].off.Store(false)
	testenv.Await(t, "the pins are released", func() bool { return c.nodes[1].loans()+c.nodes[2].loans() == 0 })
}

// When all pins are lost, the present state takes over unless that would show.
func TestBaseAfterAllHoldersRestart(t *testing.T) {
	for _, change := range []string{"unread file", "read file", "transaction"} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			c, w, f, far := remoteReader(t)
			if change == "transaction" { // it may have changed other volumes too
				c.nodes[1].resize(far, 1)
			} else {
				p, ino := c.program(), map[string]ids.Inode{"unread file": far, "read file": f}[change]
				c.must(p.Append(t.Context(), ino, []byte("x")))
				c.must(p.Sync(t.Context(), ino))
			}
			c.nodes[1].restart(w)
			c.nodes[2].restart(w)
			if change == "unread file" {
				w.wantSize(far, 1)
				w.set(1, 7)
				c.must(w.commit())
				return
			}
			if _, err := w.size(far); !isConflict(err) || !errs.Has(err, errs.IO) {
				t.Errorf("the read: %v", err)
			}
			w.conflicts("as it was at the start")
		})
	}
}

// A pin that was added for one volume has the node's other replicas too, as they were then.
func TestLaterPinsComeLast(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	f, n := c.fill()[1], c.nodes[0]
	w, p := n.begin(), c.program()
	c.must(p.Append(t.Context(), f, []byte("x")))
	c.must(p.Sync(t.Context(), f))
	c.must(n.barrier(t.Context(), 1))
	later, err := n.pin(t.Context(), 2)
	c.must(err)
	w.base.adopt(later)
	w.wantSize(f, 1000)
}

func TestValidationOutlastsItsNode(t *testing.T) {
	t.Parallel()
	c, w, _, _ := remoteReader(t)
	var attempts atomic.Uint32
	c.hook(func(v ids.Volume, x *meta.TxCommand, applied bool) {
		if v == 1 && x.Step == meta.TxPrepare && applied && attempts.Add(1) == 1 {
			c.nodes[0].breaks.Store(1)
		}
	})
	w.set(1, 7)
	if c.must(w.commit()); attempts.Load() < 2 || c.nodes[0].numbers()[1] != 7 {
		t.Errorf("%d attempts, and %v", attempts.Load(), c.nodes[0].numbers())
	}
}

func TestUnavailableVolume(t *testing.T) {
	t.Parallel()
	c := start(t, 1, func(m *Manager) { m.timing.pin = 50 * time.Millisecond })
	c.fill()
	n := c.nodes[0]
	without2 := func() *work {
		c.hidden.Store(2)
		defer c.hidden.Store(0)
		w := n.begin()
		w.get(1)
		return w
	}
	other := without2()
	c.hidden.Store(2)
	other.set(1, 5)
	c.must(other.commit())

	late := without2()
	late.set(2, late.get(2)+1)
	c.must(late.commit())

	// It would see only the second half of the transfer.
	reader, transfer := without2(), n.begin()
	transfer.set(1, transfer.get(1)-1)
	transfer.set(2, transfer.get(2)+1)
	c.must(transfer.commit())
	if _, err := reader.Base(t.Context(), 2); !isConflict(err) {
		t.Errorf("the volume has joined the base: %v", err)
	}
	if got := n.numbers(); got != [3]uint64{1000, 4, 1002} {
		t.Error(got)
	}
}

// Begin sends each other node one request in each of its two rounds, and names no idle volume.
func TestBeginLeavesIdleVolumesAlone(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.local.Store(true)
	var requests, named atomic.Int32
	for _, n := range c.nodes {
		pin, _ := n.handlers.Load(methodPin)
		n.Handle(methodPin, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
			var q pinRequest
			if err := wire.Unmarshal(req, &q); err != nil || slices.Contains(q.Volumes, 1) || slices.Contains(q.Volumes, 2) {
				named.Add(1)
			}
			requests.Add(1)
			return pin.(handler)(ctx, from, req, data)
		})
		flush, _ := n.handlers.Load(server.MethodTxFlush)
		n.Handle(server.MethodTxFlush, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
			var q server.Caller
			if err := wire.Unmarshal(req, &q); err != nil || q.Group != ids.RootGroup {
				named.Add(1)
			}
			return flush.(handler)(ctx, from, req, data)
		})
	}
	n := c.nodes[0]
	testenv.Await(t, "a start without an election", func() bool {
		c.must(n.barrier(t.Context(), 1))
		c.must(n.barrier(t.Context(), 2))
		requests.Store(0)
		named.Store(0)
		w := n.begin()
		defer w.Close()
		for _, v := range volumes[1:] {
			if leader := n.Leader(t.Context(), v); w.base.cut.states[v].pin.node != leader {
				return false
			}
		}
		return requests.Load() <= 4 && named.Load() == 0
	})
}
