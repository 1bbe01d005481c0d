package block

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// A collection takes what nothing names, and of that nothing which somebody may still come to name:
// what is put, put again or named while it waits, and what this node keeps for itself.
func TestCollect(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[2]
	var blocks []ids.BlockName
	for i := range 8 {
		blocks = append(blocks, c.put(1, data(i, 10_000)))
	}
	named, before, again, told, kept, own := blocks[0], blocks[1], blocks[2], blocks[3], blocks[4], blocks[5]
	useless := blocks[6:]
	c.named[named] = true
	var late ids.BlockName
	meanwhile := func(context.Context) error {
		late = c.put(1, data(100, 10_000))
		c.put(100, data(2, 10_000))
		c.named[before] = true // it was put before, and its name comes to the metadata now
		n.Ensure(0, []ids.BlockName{told})
		n.Keep([]ids.BlockName{own})
		return nil
	}
	n.cfg.Settled = meanwhile
	n.cfg.Kept = func(yield func(ids.BlockName) bool) error { yield(kept); return nil }
	var took time.Duration
	if err := n.collect(t.Context(), &took); err != nil {
		t.Fatal(err)
	}
	for what, b := range map[string]ids.BlockName{"named": named, "named meanwhile": before, "put again": again, "told of": told, "kept": kept, "asked to keep": own, "put meanwhile": late} {
		if !slices.Contains(c.has(b), 2) {
			t.Errorf("the block that was %s is gone", what)
		}
	}
	for _, b := range useless {
		if at := c.has(b); !slices.Equal(at, []ids.Node{1, 3}) {
			t.Errorf("a block that nothing names is at %v", at)
		}
	}
	c.wantGet(2, useless[0], data(6, 10_000)) // others have not looked yet
}

// A block that repair brings during a collection outlives it, though nothing names it: so the next one is due.
func TestRepairedInACollection(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[3]
	set(c, c.dead, 3, true)
	name := c.put(1, data(1, 10_000))
	set(c, c.dead, 3, false)
	n.cfg.Settled = func(ctx context.Context) error {
		_, err := n.bring(ctx, 0, name)
		return err
	}
	var took time.Duration
	if err := n.collect(t.Context(), &took); err != nil {
		t.Fatal(err)
	}
	if at, due := c.has(name), n.freed.Load(); !slices.Contains(at, 3) || due < 10_000 {
		t.Errorf("it is at %v, and %d bytes wait for a collection", at, due)
	}
}

// What is put again is sent to those only who have it no more, and stays where it is.
func TestPutAgain(t *testing.T) {
	c := newCluster(t, 3)
	b := data(1, 10_000)
	name := c.put(1, b)
	for _, n := range []ids.Node{2, 3} {
		n := c.nodes[n]
		n.cfg.Settled = func(context.Context) error {
			if n.cfg.Self == 3 {
				_, err := c.nodes[1].PutAgain(t.Context(), 0, b)
				return err
			}
			return nil
		}
		c.mu.Lock()
		c.sent = 0
		c.mu.Unlock()
		var took time.Duration
		if err := n.collect(t.Context(), &took); err != nil {
			t.Fatal(err)
		}
	}
	if at := c.has(name); !slices.Equal(at, []ids.Node{1, 2, 3}) || c.sent != len(b) {
		t.Errorf("it is at %v, and %d bytes were sent", at, c.sent)
	}
}

// A block that is missing here and that nothing names any more is not looked for: so it is when the log
// is read again after a crash, and names what was removed since.
func TestUselessIsNotMissed(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[2]
	name := func(i int) ids.BlockName { return NameOf([32]byte{}, data(i, 8)) }
	gone, named, late := name(1), name(2), name(3)
	c.named[named] = true
	n.Ensure(0, []ids.BlockName{gone, named, late})
	n.cfg.Settled = func(context.Context) error { n.Ensure(0, []ids.BlockName{late}); return nil }
	for _, w := range n.repair.wanted {
		n.miss(w)
	}
	var took time.Duration
	if err := n.collect(t.Context(), &took); err != nil {
		t.Fatal(err)
	}
	if r := &n.repair; r.wanted[gone] != nil || r.wanted[named] == nil || r.wanted[late] == nil || n.Missing() != 2 || len(r.due) != 2 {
		t.Errorf("%d are missing, %d wanted, %d due", n.Missing(), len(r.wanted), len(r.due))
	}
}

// In doubt nothing goes: when nobody can say what is still to be named, when the metadata cannot be
// read, and when it was replaced by another replica's meanwhile.
func TestCollectInDoubt(t *testing.T) {
	fail := func() error { return errs.IO.Err() }
	for what, doubt := range map[string]func(n *testNode){
		"not settled": func(n *testNode) { n.cfg.Settled = func(context.Context) error { return fail() } },
		"not walked":  func(n *testNode) { n.cfg.Walk = func(func(ids.Volume, ids.BlockName) bool) error { return fail() } },
		"not kept":    func(n *testNode) { n.cfg.Kept = func(func(ids.BlockName) bool) error { return fail() } },
		"replaced":    func(n *testNode) { n.cfg.Settled = func(context.Context) error { n.Recheck(); return nil } },
	} {
		t.Run(what, func(t *testing.T) {
			c := newCluster(t, 3)
			n := c.nodes[2]
			b := c.put(1, data(1, 10_000))
			n.cfg.Settled = func(context.Context) error { return nil }
			doubt(n)
			var took time.Duration
			if err := n.collect(t.Context(), &took); err == nil || !slices.Contains(c.has(b), 2) {
				t.Errorf("%v, and the block is at %v", err, c.has(b))
			}
			n.cfg = c.client(n).cfg
			n.cfg.Settled = func(context.Context) error { return nil }
			if err := n.collect(t.Context(), &took); err != nil || slices.Contains(c.has(b), 2) {
				t.Errorf("%v, and the block is still there", err)
			}
		})
	}
}

// A node that was away for long comes back with blocks that the others have given up since, and with the
// metadata of then. Whoever reads there or asks it gets what is right, also before it has heard of anything; then
// it has what it should, and nothing else.
func TestBackAfterAWeek(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[3]
	var blocks []ids.BlockName
	for i := range 6 {
		blocks = append(blocks, c.put(1, data(i, 10_000)))
		c.named[blocks[i]] = true
	}
	then := maps.Clone(c.named)
	now := n.cfg.Walk
	n.cfg.Walk = func(yield func(ids.Volume, ids.BlockName) bool) error { // what its replica says
		for b := range then {
			if !yield(0, b) {
				break
			}
		}
		return nil
	}
	collect := func(id ids.Node) {
		t.Helper()
		var took time.Duration
		if err := c.nodes[id].collect(t.Context(), &took); err != nil {
			t.Fatal(err)
		}
	}
	for _, id := range c.replicas {
		c.nodes[id].cfg.Settled = func(context.Context) error { return nil }
	}
	set(c, c.dead, 3, true)
	removed, again := blocks[:4], blocks[3] // the last of them comes again
	for _, b := range removed {
		delete(c.named, b)
	}
	collect(1)
	collect(2)
	late := c.put(1, data(100, 10_000))
	c.named[late], c.named[c.put(1, data(3, 10_000))] = true, true
	if at := c.has(removed[0]); !slices.Equal(at, []ids.Node{3}) {
		t.Fatalf("a removed block is at %v", at)
	}

	set(c, c.dead, 3, false)
	for _, id := range []ids.Node{1, 3, 100} {
		c.wantGet(id, late, data(100, 10_000))
		c.wantGet(id, again, data(3, 10_000))
		c.wantGet(id, blocks[5], data(5, 10_000))
	}
	n.cfg.Settled = func(context.Context) error { n.cfg.Walk = now; n.Recheck(); return nil } // it is sent a snapshot
	var took time.Duration
	if err := n.collect(t.Context(), &took); !errs.Has(err, errs.Busy) {
		t.Errorf("names have come that it was not told of: %v", err)
	}
	n.cfg.Settled = func(context.Context) error { return nil }
	n.walk(t.Context())
	for w := range n.repair.wanted {
		if _, err := n.bring(t.Context(), 0, w); err != nil {
			t.Fatal(err)
		}
	}
	collect(3)
	for i, b := range append(blocks, late) {
		want := c.replicas
		if i < 3 {
			want = nil
		}
		if at := c.has(b); !slices.Equal(at, want) {
			t.Errorf("block %d is at %v, want %v", i, at, want)
		}
	}
}

// Where nobody is to keep a block, this node does: a placement without nodes says nothing.
func TestCollectWithoutPlacement(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[2]
	b := c.put(1, data(1, 10_000))
	c.named[b] = true
	none := placement.NewMap(placement.Table{})
	n.cfg.Placement = func() *placement.Map { return none }
	n.cfg.Settled = func(context.Context) error { return nil }
	var took time.Duration
	if err := n.collect(t.Context(), &took); err != nil || !slices.Contains(c.has(b), 2) {
		t.Errorf("%v, and a block that is named is at %v", err, c.has(b))
	}
}

// someName returns one of many names, without a block.
func someName(i int) ids.BlockName {
	return sha256.Sum256(binary.LittleEndian.AppendUint64(nil, uint64(i)))
}

// However many blocks others keep, this node finds the useless ones among its own.
func TestCollectAmongMany(t *testing.T) {
	c := newCluster(t, 6)
	c.copies = 1
	n := c.nodes[2]
	place := c.placement()
	n.cfg.Placement = func() *placement.Map { return place }
	n.cfg.Settled = func(context.Context) error { return nil }
	for i := range 60_000 {
		if name := someName(i); !place.Keeps(2, 0, name) {
			c.named[name] = true
		}
	}
	for i := range 300 {
		c.put(2, data(i, 100))
	}
	before := n.store.Stats().Blocks
	var took time.Duration
	if err := n.collect(t.Context(), &took); err != nil {
		t.Fatal(err)
	}
	if left := n.store.Stats().Blocks; before < 20 || left > before/5 {
		t.Errorf("%d of %d blocks are left that nothing names", left, before)
	}
}

// The filter knows every name that it was told, and of others one in fifty at most.
func TestFilter(t *testing.T) {
	const many = 100_000
	f := newFilter(many)
	for i := range many {
		f.add(someName(i))
	}
	wrong := 0
	for i := range many {
		if !f.has(segment.Name(someName(i))) {
			t.Fatalf("name %d is not known", i)
		}
		if f.has(segment.Name(someName(many + i))) {
			wrong++
		}
	}
	if wrong > many/50 {
		t.Errorf("%d of %d others are taken for one", wrong, many)
	}
}
