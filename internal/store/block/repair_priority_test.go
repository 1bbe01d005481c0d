package block

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/segment"
)

// fetching notes in which order a node begins to fetch blocks.
type fetching struct {
	RPC
	mu    sync.Mutex
	order []ids.BlockName
}

func (f *fetching) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	f.mu.Lock()
	if m, ok := req.(nameMsg); ok && method == MethodGet && !slices.Contains(f.order, m.Name) {
		f.order = append(f.order, m.Name)
	}
	f.mu.Unlock()
	return f.RPC.Call(ctx, to, method, req, data, resp)
}

func (f *fetching) begun() []ids.BlockName {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.order)
}

// Blocks come in the order of the copies that are left of them, however repair has heard of them; when
// another node dies meanwhile, in the order of those that are left then.
func TestMostEndangeredFirst(t *testing.T) {
	for _, tt := range []struct {
		what   string
		listed bool         // by a comparison instead of the journal
		at     [][]ids.Node // who has the blocks, in turns
		dies   ids.Node
	}{
		{what: "compared", listed: true, at: [][]ids.Node{{1, 2, 3}, {2, 3}, {1}, {1, 3}, {3}}},
		{what: "in the journal", at: [][]ids.Node{{1, 2, 3}, {2, 3}, {1}, {1, 3}, {3}}},
		{what: "another dies", at: [][]ids.Node{{1, 2}, {2, 3}}, dies: 1},
	} {
		t.Run(tt.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const blocks = 60
				c := newCluster(t, 4)
				n4 := c.nodes[4]
				f := &fetching{RPC: n4.cfg.RPC}
				n4.cfg.RPC = f
				at := map[ids.BlockName][]ids.Node{}
				for i := range blocks {
					b := data(i, 100)
					name := NameOf([32]byte{42}, b)
					at[name] = tt.at[i%len(tt.at)]
					for _, n := range at[name] {
						if err := c.nodes[n].store.Put(segment.Name(name), b); err != nil {
							t.Fatal(err)
						}
						c.delay[n] = time.Second
					}
					c.reference(0, name)
				}
				if tt.listed {
					c.volume(0).trimmed = blocks
				}
				ctx, stop := context.WithCancel(t.Context())
				var run sync.WaitGroup
				defer run.Wait() // it writes into its directory as it ends
				defer stop()
				run.Go(func() { _ = n4.Run(ctx) }) // the others do not repair
				before := 0
				if tt.dies != 0 {
					time.Sleep(3500 * time.Millisecond)
					set(c, c.dead, tt.dies, true)
					time.Sleep(n4.times.tick)
					if before = len(f.begun()); before == 0 || before > blocks/3 {
						t.Fatalf("%d were begun when it died", before)
					}
				}
				time.Sleep(2 * time.Minute)
				synctest.Wait()
				var left []int
				for _, name := range f.begun()[before:] {
					left = append(left, len(slices.DeleteFunc(slices.Clone(at[name]), func(n ids.Node) bool { return n == tt.dies })))
				}
				for i := repairers; i < len(left); i++ { // those that begin at once do so in any order
					if slices.Max(left[:i-repairers+1]) > left[i] {
						t.Fatalf("the copies that were left, in the order of fetching: %v", left)
					}
				}
				if has := n4.store.Stats().Blocks; has != blocks || !n4.Repair.Whole() {
					t.Errorf("it has %d of %d", has, blocks)
				}
			})
		})
	}
}

// Of more missing blocks than the list has room for it holds the most endangered, though their names come
// last. Once it is known that no others are in more danger, a walk ends when the list is full.
func TestMostEndangeredOfMany(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	const safe, endangered = maxWanted + 3*CheckAtOnce, 1000
	c := newCluster(t, 3)
	n3 := c.nodes[3]
	name := func(i int) (n ids.BlockName) {
		binary.BigEndian.PutUint32(n[:], uint32(i))
		n[31] = 1
		return n
	}
	has := map[ids.Node]int{1: safe + endangered, 2: safe} // the blocks below this number
	walked := 0
	for n, below := range has {
		c.handlers[n][methodPieces] = func(_ context.Context, _ ids.Node, _, names []byte) (_ any, out []byte, _ error) {
			out = []byte{1}
			for b := range slices.Chunk(names, len(ids.BlockName{})) {
				if n == 1 {
					walked++
				}
				pieces := []byte{0, 0, 0, 0, 0}
				if int(binary.BigEndian.Uint32(b)) < below {
					pieces = []byte{0, 0, 0, 1, 1, 0, 0} // a copy of one byte
				}
				out = append(out, pieces...)
			}
			return nil, out, nil
		}
	}
	var names []ids.BlockName
	for i := range safe + endangered {
		names = append(names, name(i))
	}
	c.reference(0, names...)
	if err := n3.readVolumes(t.Context()); err != nil {
		t.Fatal(err)
	}
	walk := func() {
		walked = 0
		n3.repairer.walk(t.Context())
	}
	for _, w := range n3.repairer.list.entries {
		w.copies = 2
	}
	walk()
	for i := range endangered {
		if _, is := n3.repairer.list.lookup(name(safe + i)); !is {
			t.Fatalf("block %d of those with one copy is not in the list", i)
		}
	}
	if n := len(n3.repairer.list.entries); n != maxWanted || !n3.repairer.list.walk || n3.Repair.Whole() {
		t.Errorf("%d in the list; another walk: %v", n, n3.repairer.list.walk)
	}
	if walk(); walked >= safe {
		t.Errorf("the second walk went over %d names", walked)
	}
	n3.repairer.recount()
	if walk(); walked < safe {
		t.Errorf("after a death it went over %d names only", walked)
	}

	// Blocks that nobody has fill the list, and wait for their next attempt. They make room.
	r := n3.repairer.list
	for _, w := range r.entries {
		r.forget(w)
	}
	r.prune()
	for i := range maxWanted {
		w := &repairEntry{name: name(safe + endangered + i)}
		r.entries[w.name] = w
		n3.repairer.finish(w, true, errs.IO.Err())
	}
	n3.repairer.recount()
	n3.repairer.walk(t.Context())
	for i := range endangered {
		if _, is := r.lookup(name(safe + i)); !is {
			t.Fatalf("block %d of those with one copy is not in the list, beside %d that are lost", i, r.lost.n)
		}
	}
}

// Two nodes are lost for good while a new one fetches its part and the others give up what it has got. Every block
// can be read at once, and comes to have three copies again.
func TestTwoLostWhileOneRepairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 480 // their repair outlasts the rest between two collections
		c := newCluster(t, 6)
		all := c.replicas
		c.copies, c.replicas = 3, all[:5]
		content := map[ids.BlockName][]byte{}
		for i := range blocks {
			name := c.put(100, data(i, 100))
			content[name] = data(i, 100)
			c.reference(0, name)
		}
		synctest.Wait()
		c.collect(all[:5]...)
		for _, n := range all {
			c.delay[n] = time.Second
			c.nodes[n].times.collect, c.nodes[n].times.again = time.Second, time.Second
		}
		c.replicas = all
		defer c.run()()
		collected := func() (bytes uint64) {
			for _, n := range all {
				bytes += c.nodes[n].Collector.collectedBytes.Load()
			}
			return bytes
		}
		until := func(what string, holds func() bool) {
			for began := time.Now(); !holds(); time.Sleep(100 * time.Millisecond) {
				if time.Since(began) > time.Minute {
					t.Fatalf("nothing is %s", what)
				}
			}
		}
		until("fetched", func() bool { return c.nodes[6].store.Stats().Blocks >= 2*repairers })
		until("given up", func() bool { return collected() > 0 })
		if c.nodes[6].Repair.Missing() == 0 {
			t.Fatal("the new node has all already")
		}
		set(c, c.dead, 1, true)
		set(c, c.dead, 2, true)
		var wg sync.WaitGroup
		for name, want := range content {
			wg.Go(func() {
				if got, err := c.nodes[100].Get(t.Context(), name); err != nil || !slices.Equal(got, want) {
					t.Errorf("%s: %v", short(name), err)
				}
			})
		}
		wg.Wait()
		c.mu.Lock()
		c.replicas = all[2:]
		c.mu.Unlock()
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		for name := range content {
			for _, n := range c.placement().Of(0, name) {
				if !c.nodes[n].store.Has(segment.Name(name)) {
					t.Errorf("%v is to keep %s, which is at %v", n, short(name), c.has(name))
				}
			}
		}
	})
}

// Repair is slower while programs work, here or elsewhere, but not for a block's last copy; and it ends all the same.
func TestRepairYields(t *testing.T) {
	const blocks, each = 400, 50 * time.Millisecond
	const alone, beside = blocks * each / repairers, blocks * each * 100 / repairShare
	for _, tt := range []struct {
		what          string
		at            []ids.Node
		changes, read bool
		want          time.Duration
	}{
		{what: "nobody works", at: []ids.Node{1, 2}, want: alone},
		{what: "files change", at: []ids.Node{1, 2}, changes: true, want: beside},
		{what: "files are read here", at: []ids.Node{1, 2}, read: true, want: beside},
		{what: "last copies", at: []ids.Node{1}, changes: true, want: alone},
	} {
		t.Run(tt.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, len(tt.at)+1)
				n := c.nodes[ids.Node(len(tt.at)+1)]
				here := c.put(n.id, data(blocks, 100))
				c.reference(0, here)
				var all []segment.Block
				for i := range blocks {
					name := NameOf([32]byte{42}, data(i, 100))
					all = append(all, segment.Block{Name: name, Data: data(i, 100)})
					c.reference(0, name)
				}
				for _, p := range tt.at {
					if err := c.nodes[p].store.PutBatch(all); err != nil {
						t.Fatal(err)
					}
					set(c, c.delay, p, each)
				}
				began := time.Now()
				if tt.changes {
					n.cfg.Changes = func() uint64 { return uint64(time.Since(began)) }
				}
				defer c.run()()
				for ; !n.Repair.Whole() && time.Since(began) < 2*beside; time.Sleep(each) {
					if tt.read {
						c.wantGet(n.id, here, data(blocks, 100))
					}
				}
				if took := time.Since(began) - n.times.settle; took < tt.want*9/10 || took > tt.want*11/10 {
					t.Errorf("it took %v, want about %v", took, tt.want)
				}
			})
		})
	}
}
