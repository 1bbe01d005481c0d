package block

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// A block goes to the nodes that are to keep it and to no other, but that others stand in for those
// that are dead, silent or full.
func TestPutWherePlaced(t *testing.T) { synctest.Test(t, putWherePlaced) }

func putWherePlaced(t *testing.T) {
	defer time.Sleep(time.Hour) // for the call to the silent node
	c := newCluster(t, 6)
	c.copies = 2
	at := func(i int) (name ids.BlockName, order []ids.Node) {
		name = NameOf([32]byte{42}, data(i, 1000))
		return name, c.placement().Order(name)
	}
	check := func(what string, i int, want ...ids.Node) {
		t.Helper()
		name := c.put(100, data(i, 1000))
		slices.Sort(want)
		if got := c.has(name); !slices.Equal(got, want) {
			t.Errorf("%s: it is at %v, want %v", what, got, want)
		}
		c.wantGet(want[0]%6+1, name, data(i, 1000))
	}
	_, o := at(1)
	check("all are well", 1, o[0], o[1])
	_, o = at(2)
	set(c, c.dead, o[0], true)
	check("one is dead", 2, o[1], o[2])
	set(c, c.dead, o[0], false)
	_, o = at(3)
	set(c, c.fails, o[1], error(errs.NoSpace.Err()))
	check("one is full", 3, o[0], o[2])
	set(c, c.fails, o[1], nil)
	_, o = at(4)
	set(c, c.silent, o[0], true)
	began := time.Now()
	check("one is silent", 4, o[1], o[2])
	if took := time.Since(began); took > 3*time.Second {
		t.Errorf("a silent node cost %v", took)
	}
	set(c, c.silent, o[0], false)
	_, o = at(5)
	for _, n := range o[1:] {
		set(c, c.dead, n, true)
	}
	if _, err := c.nodes[100].Put(t.Context(), 0, data(5, 1000)); !errors.Is(err, errs.NoQuorum.Err()) {
		t.Errorf("with one node: %v", err)
	}
}

// Uniformly slow nodes do not multiply the copies, and one slow node does not slow the writer.
func TestHedgingFollowsLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 5)
		c.copies = 2
		defer c.run()()
		next := 0
		put := func() (copies int, took time.Duration) {
			next++
			began := time.Now()
			name := c.put(100, data(next, 1000))
			took = time.Since(began)
			time.Sleep(defaultTimes.call) // late copies arrive
			return len(c.has(name)), took
		}
		for _, step := range []struct {
			what  string
			slow  []ids.Node
			holds func(copies int, took time.Duration) bool
		}{
			{"all nodes are slow", c.replicas, func(copies int, _ time.Duration) bool { return copies == 2 }},
			{"one node is slow", c.replicas[:1], func(_ int, took time.Duration) bool { return took <= 2*defaultTimes.grace }},
		} {
			for _, n := range c.replicas {
				set(c, c.delay, n, 0)
			}
			for _, n := range step.slow {
				set(c, c.delay, n, time.Second)
			}
			for range 30 { // the average settles
				put()
			}
			for range 20 {
				if copies, took := put(); !step.holds(copies, took) {
					t.Fatalf("%s: %d copies after %v", step.what, copies, took)
				}
			}
		}
	})
}

// A substitute's copy is collected although no file was removed, but not while the designated node is dead.
func TestSurplusCopyIsCollected(t *testing.T) {
	for _, how := range []string{"its own put", "a peer's put", "a repeated put"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				c.copies = 2
				b := data(1, 10_000)
				name := NameOf([32]byte{42}, b)
				order := c.placement().Order(name)
				substitute := c.nodes[order[2]]
				defer c.run()()
				time.Sleep(2 * defaultTimes.later) // the collection at the start
				set(c, c.dead, order[0], true)
				switch how {
				case "its own put":
					c.put(substitute.id, b)
				case "a peer's put":
					c.put(100, b)
				default:
					if err := substitute.reader.local.writeCopy(0, name, b, false); err != nil {
						t.Fatal(err)
					}
					if _, err := c.nodes[100].PutAgain(t.Context(), 0, b); err != nil {
						t.Fatal(err)
					}
				}
				c.reference(0, name)
				time.Sleep(2 * defaultTimes.later)
				if !slices.Contains(c.has(name), substitute.id) {
					t.Fatalf("while a node is dead, the block is at %v", c.has(name))
				}
				set(c, c.dead, order[0], false)
				time.Sleep(2 * defaultTimes.again)
				if at := c.has(name); len(at) != 2 || slices.Contains(at, substitute.id) {
					t.Errorf("the block is at %v, its order is %v", at, order)
				}
			})
		})
	}
}

// asking does something when a node has said which blocks it has, before who asked hears it.
type asking struct {
	RPC
	then func()
}

func (a asking) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	out, err := a.RPC.Call(ctx, to, method, req, data, resp)
	if method == MethodHas || method == methodConfirm {
		a.then()
	}
	return out, err
}

// However the placement changes, with it how many copies there are to be, also of one volume alone, and however
// late each node hears of it: no node gives a block up before enough others have it, and what is written meanwhile
// has enough copies at once, though one node may be dead. At the end the blocks are where they belong, and only there.
func TestNeverFewerCopies(t *testing.T) {
	for _, tt := range []struct {
		nodes  int
		copies []int
	}{{6, []int{2}}, {6, []int{2, 3, 4, 5}}, {4, []int{2, 3, 4}}, {3, []int{2, 3}}} {
		t.Run(fmt.Sprint(tt.nodes, tt.copies), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { neverFewerCopies(t, tt.nodes, tt.copies) }) // however slow the disk is
		})
	}
}

func neverFewerCopies(t *testing.T, nodes int, copies []int) {
	const blocks, changes = 30, 12
	volumes := []ids.Volume{0, 5}
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	some := func() int { return copies[rng.IntN(len(copies))] }
	node := func() ids.Node { return ids.Node(1 + rng.IntN(nodes)) }
	c := newCluster(t, nodes)
	c.copies = copies[0]
	tables := []*placement.Map{c.placement()}
	knows := map[ids.Node]int{}            // which of the tables
	of := map[ids.BlockName][]ids.Volume{} // that name it
	var names []ids.BlockName
	var others func() // do something while one collects
	for _, n := range c.nodes {
		n.cfg.Placement = func() *placement.Map { return tables[knows[n.id]] }
		n.cfg.Holders = func() []ids.Node { return c.replicas }
		n.cfg.Votes = func() int { return min(nodes, 5) } // who needs more than there are to be gets all of those
		n.cfg.RPC = asking{n.cfg.RPC, func() { others() }}
		n.Collector.auditors = 1 // the model runs in one goroutine at a time
	}
	c.answered = func(claims.Answer) { others() }
	// enough is how many copies a block is to have.
	enough := func(m *placement.Map, b ids.BlockName) (n int) {
		for _, v := range of[b] {
			n = max(n, m.Copies(v))
		}
		return n
	}

	dead := ids.Node(0)
	write := func() {
		writer, v, i := ids.Node(100), volumes[rng.IntN(2)], len(names)
		if n := node(); n != dead && rng.IntN(2) == 0 {
			writer = n
		}
		if i > 0 && rng.IntN(4) == 0 { // what is there already, perhaps in the other volume
			i = rng.IntN(i)
		}
		place := tables[knows[writer]]
		if live := slices.DeleteFunc(slices.Clone(place.Table().Nodes), func(n placement.Node) bool { return n.ID == dead }); len(live) < place.Copies(v) {
			return // it might have to wait
		}
		name, err := c.nodes[writer].Put(t.Context(), v, data(i, 100))
		if err != nil {
			t.Fatal(err)
		}
		if at := c.has(name); len(at) < place.Copies(v) {
			t.Fatalf("a block that %v wrote is at %v only", writer, at)
		}
		if i == len(names) {
			names = append(names, name)
		}
		if !slices.Contains(of[name], v) {
			of[name] = append(of[name], v)
			c.reference(v, name)
		}
	}
	for range blocks {
		write()
	}

	// held counts a volume's copies of a block. Of a shared block, a copy that only the other volume claims may go
	// before repair has raised this volume's number.
	held := func(v ids.Volume, b ids.BlockName) (n int) {
		for _, id := range c.has(b) {
			if len(of[b]) == 1 {
				n++
			} else if r, err := c.nodes[id].cfg.Claims.Get(b); err != nil {
				t.Fatal(err)
			} else if slices.ContainsFunc(r.Of(v), func(cl claims.Claim) bool { return cl.Used != 0 }) { // a mere want ends unconfirmed
				n++
			}
		}
		return n
	}
	collecting := map[ids.Node]bool{}
	step := func(id ids.Node) {
		if id == dead || collecting[id] {
			return
		}
		n := c.nodes[id]
		before, oldest := map[ref]int{}, len(tables)-1
		for _, b := range names {
			for _, v := range of[b] {
				before[ref{v, b}] = held(v, b)
			}
		}
		for _, n := range c.replicas {
			oldest = min(oldest, knows[n])
		}
		if rng.IntN(2) == 0 {
			collecting[id] = true
			c.collect(id)
			delete(collecting, id)
		} else {
			for _, b := range names {
				for _, v := range of[b] {
					if n.cfg.Placement().Keeps(id, v, b) && !n.store.Has(segment.Name(b)) {
						if _, err := n.repairer.maker.makeCopy(t.Context(), v, b); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
		}
		for _, b := range names {
			for _, v := range of[b] {
				least := before[ref{v, b}]
				for _, m := range tables[oldest:] { // by which anybody may have gone
					least = min(least, m.Copies(v))
				}
				if now := held(v, b); now < least {
					t.Fatalf("volume %d has %d copies of a block, and had %d, after a step of %v", v, now, before[ref{v, b}], id)
				}
			}
		}
	}
	hear := func(id ids.Node) {
		if id != dead && rng.IntN(3) == 0 {
			knows[id] += rng.IntN(len(tables) - knows[id])
		}
	}
	others = func() {
		if len(collecting) < 3 {
			id := node()
			hear(id)
			step(id)
		}
	}
	for range changes {
		next := placement.Table{Copies: some(), Volumes: []placement.Volume{{ID: volumes[1], Copies: some()}}}
		for i := range nodes {
			if rng.IntN(3) > 0 || i < copies[len(copies)-1] {
				next.Nodes = append(next.Nodes, placement.Node{ID: ids.Node(i + 1), Weight: uint32(10 + rng.IntN(90)), Away: rng.IntN(6) == 0})
			}
		}
		tables = append(tables, placement.NewMap(next))
		set(c, c.dead, dead, false)
		if dead = 0; rng.IntN(2) == 0 {
			dead = node()
			set(c, c.dead, dead, true)
		}
		for range 4 * nodes {
			id := node()
			hear(id)
			step(id)
		}
		hear(100)
		write()
	}
	set(c, c.dead, dead, false)
	dead = 0
	for range 20 * nodes {
		id := node()
		knows[id] = len(tables) - 1
		step(id)
	}
	for i, b := range names {
		m := tables[len(tables)-1]
		if at, want := c.has(b), m.Order(b)[:enough(m, b)]; !slices.Equal(at, slices.Sorted(slices.Values(want))) {
			t.Errorf("a block is at %v, want %v", at, want)
		}
		c.wantGet(100, b, data(i, 100))
	}
}

// The blocks of a volume that is compressed take less room wherever they come to lie, and read as they were.
func TestPacked(t *testing.T) {
	c := newCluster(t, 3)
	for _, n := range c.nodes {
		n.cfg.Packed = func(v ids.Volume) bool { return v == 5 }
	}
	text := bytes.Repeat([]byte("out of many machines, one computer. "), 5000)
	set(c, c.dead, 3, true)
	name, err := c.nodes[1].Put(t.Context(), 5, text)
	if err != nil {
		t.Fatal(err)
	}
	set(c, c.dead, 3, false)
	if _, err := c.nodes[3].repairer.maker.makeCopy(t.Context(), 5, name); err != nil {
		t.Fatal(err)
	}
	for _, id := range c.replicas {
		if got := c.nodes[id].store.Stats().Bytes; got == 0 || got > int64(len(text)/10) {
			t.Errorf("%d bytes take %d on %v", len(text), got, id)
		}
		c.wantGet(id, name, text)
	}
	c.wantGet(100, name, text)
}

// Where a block is to have one copy, the others give theirs up only when that one was read.
func TestLastCopyIsRead(t *testing.T) {
	c := newCluster(t, 3)
	b := data(1, 10_000)
	name, err := c.nodes[100].Put(t.Context(), 5, b)
	if err != nil {
		t.Fatal(err)
	}
	c.volumes = []placement.Volume{{ID: 5, Copies: 1}}
	keeper := c.placement().Of(5, name)[0]
	c.reference(5, name)
	collect := func() { c.collect(c.replicas...) }
	c.spoil(keeper, b)
	collect()
	if at := c.has(name); len(at) != 2 || slices.Contains(at, keeper) {
		t.Fatalf("the block is at %v, and the copy of %v was damaged", at, keeper)
	}
	if _, err := c.nodes[keeper].repairer.maker.makeCopy(t.Context(), 5, name); err != nil {
		t.Fatal(err)
	}
	collect()
	if at := c.has(name); !slices.Equal(at, []ids.Node{keeper}) {
		t.Errorf("the block is at %v, want %v", at, keeper)
	}
}
