package block

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// large is the size of the blocks in these tests.
const large = maxFanOut + 1

// onNetwork runs a test on a cluster of that many storage nodes, and checks that nothing is left over afterwards.
func onNetwork(t *testing.T, name string, nodes int, test func(*testing.T, *cluster, *network)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, nodes)
			nw := c.wired()
			defer func() {
				nw.settle()
				for id, n := range c.nodes {
					if cs := n.chains; len(cs.routes) > 0 || len(cs.heading) > 0 || n.receiver.forwarding.Load() != 0 || len(n.receiver.storing) > 0 {
						t.Errorf("%v is left with routes %v, heads %v, and %d bytes to forward", id, cs.routes, cs.heading, n.receiver.forwarding.Load())
					}
				}
			}()
			test(t, c, nw)
		})
	})
}

// putLarge puts the large block with that number, and releases its memory at once.
func (c *cluster) putLarge(writer ids.Node, i int) (name ids.BlockName, took time.Duration, err error) {
	b := buffer.New(large)
	defer b.Release()
	copy(b.Data, data(i, large))
	began := time.Now()
	name, err = c.nodes[writer].PutBuffer(c.t.Context(), 0, b)
	return name, time.Since(began), err
}

// stream puts large blocks as a flush does, twelve at a time, and returns their names.
func (c *cluster) stream(writer ids.Node, first, count int) []ids.BlockName {
	names := make([]ids.BlockName, count)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range 12 {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < count; i = int(next.Add(1)) - 1 {
				var err error
				if names[i], _, err = c.putLarge(writer, first+i); err != nil {
					c.t.Errorf("put %d: %v", i, err)
				}
			}
		})
	}
	wg.Wait()
	return names
}

// chainOf returns the chain that an idle writer without a copy gives the large block with that number.
func (c *cluster) chainOf(i int) []ids.Node {
	return c.placement().Of(0, NameOf([32]byte{42}, data(i, large)))
}

func hang(ctx context.Context) error {
	<-ctx.Done()
	return errs.E(errs.Timeout, "call", "", "no answer in time")
}

var errCut = errs.E(errs.Unavailable, "call", "", "connection lost")

// A writer sends each byte once and fills its link, also just after the links have become slow.
func TestWriterSendsEachByteOnce(t *testing.T) {
	for _, tt := range []struct {
		nodes, copies int
		writer        ids.Node
		rate          int
	}{{3, 3, 1, 100e6}, {3, 3, 1, 2e6}, {3, 3, 100, 12e6}, {3, 3, 100, 2e6}, {6, 3, 1, 2e6}, {4, 2, 1, 2e6}, {10, 10, 100, 12e6}} {
		onNetwork(t, fmt.Sprintf("%+v", tt), tt.nodes, func(t *testing.T, c *cluster, nw *network) {
			c.copies = tt.copies
			c.stream(tt.writer, 0, 2)
			nw.takeSent()
			nw.limit(tt.rate, slices.Collect(maps.Keys(c.nodes))...)
			count, chains := 360/(tt.copies+3), (tt.copies+maxChain-1)/maxChain
			began := time.Now()
			names := c.stream(tt.writer, 2, count)
			nw.settle()
			sent := nw.takeSent()
			// Up to the writer's last byte. The way of the last blocks down their chains varies, and does not grow with the write.
			used := float64(chains*count*large) / nw.up[tt.writer].Sub(began).Seconds() / float64(tt.rate)
			if 10*sent[tt.writer] > 11*chains*count*large || used < 0.85 && chains == 1 {
				t.Errorf("the writer sent %.2f bytes for each byte, and used %.2f of its link", float64(sent[tt.writer])/float64(count*large), used)
			}
			for _, name := range names {
				if at, want := c.has(name), c.placement().Of(0, name); slices.ContainsFunc(want, func(n ids.Node) bool { return !slices.Contains(at, n) }) {
					t.Fatalf("a block is on %v, want %v", at, want)
				}
			}
			for _, n := range c.replicas {
				if sent[n] == 0 {
					t.Errorf("%v forwarded nothing: %v", n, sent)
				}
			}
		})
	}
}

func TestOnlyLargeBlocksAreForwarded(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		c.put(100, data(1, maxFanOut))
		if sent := nw.takeSent(); sent[100] != 3*maxFanOut {
			t.Errorf("for a small block: %v", sent)
		}
		name, err := c.nodes[100].PutWhole(t.Context(), 0, data(2, large))
		if sent := nw.takeSent(); err != nil || sent[100] != large || len(c.has(name)) != 3 {
			t.Errorf("PutWhole: %v, sent %v, on %v", err, sent, c.has(name))
		}
		if _, err := c.nodes[100].PutAgain(t.Context(), 0, data(2, large)); err != nil || len(nw.takeSent()) > 0 {
			t.Errorf("PutAgain failed or sent the block: %v", err)
		}
	})
}

// The other members get their copies whichever member fails, and the failed one is not counted.
func TestChainMemberFails(t *testing.T) {
	for how, fail := range map[string]func(context.Context, []byte) error{
		"dies":    func(context.Context, []byte) error { return errCut },
		"stalls":  func(ctx context.Context, _ []byte) error { return hang(ctx) },
		"is full": func(context.Context, []byte) error { return errs.NoSpace.Err() },
		"receives damage": func(_ context.Context, data []byte) error {
			if len(data) == large {
				data[7] ^= 1
			}
			return nil
		},
	} {
		for place, member := range []string{"head", "middle", "tail"} {
			onNetwork(t, member+" "+how, 3, func(t *testing.T, c *cluster, nw *network) {
				chain := c.chainOf(1)
				failing := chain[place : place+1]
				nw.setFault(func(ctx context.Context, way edge, _ string, data []byte) error {
					if slices.Contains(failing, way.to) {
						return fail(ctx, data)
					}
					return nil
				})
				name, took, err := c.putLarge(100, 1)
				if at := c.has(name); err != nil || len(at) != 2 || slices.Contains(at, chain[place]) || took > 3*defaultTimes.grace {
					t.Fatalf("%v after %v, on %v", err, took, at)
				}
				if c.nodes[100].stats().Degraded != 1 {
					t.Error("the put counted three copies")
				}
				nw.settle()

				nw.takeSent()
				for i := 2; i < 6; i++ {
					if _, took, err := c.putLarge(100, i); err != nil || took > defaultTimes.grace {
						t.Errorf("a later put: %v after %v", err, took)
					}
				}
				if nw.settle(); how == "is full" && nw.takeSent()[100] != 4*large {
					t.Error("the writer sent blocks to a node that had refused them")
				}

				failing = []ids.Node{chain[place], chain[(place+1)%3]}
				if name, _, err := c.putLarge(100, 6); !errs.Has(err, errs.NoQuorum) && (how != "is full" || !errs.Has(err, errs.NoSpace)) {
					t.Errorf("with two such members: %v, on %v", err, c.has(name))
				}
			})
		}
	}
}

// A forwarder dies after it has confirmed its own copy, before or after its successor has got the block.
func TestForwarderDiesAfterConfirming(t *testing.T) {
	for _, lost := range []string{MethodPut, methodForwarded} {
		for place := range 2 {
			onNetwork(t, fmt.Sprint(lost, place), 3, func(t *testing.T, c *cluster, nw *network) {
				forwarder := c.chainOf(1)[place]
				nw.setFault(func(_ context.Context, way edge, method string, _ []byte) error {
					if way.from == forwarder && (method == lost || method == methodForwarded) {
						return errCut
					}
					return nil
				})
				name, took, err := c.putLarge(100, 1)
				if nw.settle(); err != nil || took > 2*defaultTimes.grace || len(c.has(name)) != 3 {
					t.Errorf("%v after %v, on %v", err, took, c.has(name))
				}
			})
		}
	}
}

// A forwarder that restarts loses the blocks that it had yet to forward, and then forwards later ones as usual.
func TestLaterBlocksDoNotHideALostOne(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		chain, later, began := c.chainOf(1), 2, time.Now()
		for !slices.Equal(c.chainOf(later), chain) {
			later++
		}
		nw.setFault(func(_ context.Context, way edge, _ string, _ []byte) error {
			if way.from == chain[0] && time.Since(began) == 0 {
				return errCut
			}
			return nil
		})
		var done atomic.Bool
		var wg sync.WaitGroup
		wg.Go(func() {
			for time.Sleep(defaultTimes.grace / 3); !done.Load(); time.Sleep(defaultTimes.grace / 3) {
				if _, _, err := c.putLarge(100, later); err != nil {
					t.Error(err)
				}
			}
		})
		name, took, err := c.putLarge(100, 1)
		done.Store(true)
		if wg.Wait(); err != nil || took > 2*defaultTimes.grace || len(c.has(name)) != 3 {
			t.Errorf("%v after %v, on %v", err, took, c.has(name))
		}
	})
}

// A member whose disk hangs still forwards, hides no other copy, and is not sent the block again.
func TestChainMemberWithHungDisk(t *testing.T) {
	for place := range 3 {
		onNetwork(t, fmt.Sprint(place), 3, func(t *testing.T, c *cluster, nw *network) {
			d := c.troubled()
			c.nodes[1].cfg.RPC = wiredEndpoint{endpoint{c, 1}, nw}
			i := 0
			for c.chainOf(i)[place] != 1 {
				i++
			}
			goOn := d.hang()
			name, took, err := c.putLarge(100, i)
			if at := c.has(name); err != nil || took > defaultTimes.grace || !slices.Equal(at, []ids.Node{2, 3}) {
				t.Errorf("%v after %v, on %v", err, took, at)
			}
			time.Sleep(time.Second)
			goOn()
			if nw.settle(); len(c.has(name)) != 3 || nw.takeSent()[100] != large {
				t.Errorf("on %v, or sent again", c.has(name))
			}
		})
	}
}

// A copy that both the forwarder and the writer have delivered counts once.
func TestCopyCountsOnce(t *testing.T) {
	onNetwork(t, "", 5, func(t *testing.T, c *cluster, nw *network) {
		chain := c.chainOf(1)
		nw.setFault(func(ctx context.Context, way edge, method string, _ []byte) error {
			if slices.Contains(chain[2:], way.to) {
				return hang(ctx)
			}
			if way.to == chain[1] && method == MethodPut {
				time.Sleep(time.Second)
			}
			return nil
		})
		if name, _, err := c.putLarge(100, 1); !errs.Has(err, errs.NoQuorum) || len(c.has(name)) != 2 {
			t.Errorf("%v, on %v", err, c.has(name))
		}
	})
}

// The holders cannot reach each other, but the writer reaches them all.
func TestChainInPartialPartition(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		nw.setFault(func(_ context.Context, way edge, _ string, _ []byte) error {
			if way.from != 1 && way.to != 1 {
				time.Sleep(200 * time.Millisecond) // as rpc waits for a peer that is away
				return errCut
			}
			return nil
		})
		delayed := 0
		for i := range 60 {
			name, took, err := c.putLarge(1, i)
			if err != nil || len(c.has(name)) != 3 {
				t.Fatalf("%v, on %v", err, c.has(name))
			}
			if took > 0 {
				delayed++
			}
			time.Sleep(200 * time.Millisecond)
		}
		if delayed == 0 || delayed > 8 {
			t.Errorf("%d of 60 puts were delayed", delayed)
		}
		nw.setFault(nil)
		time.Sleep(defaultTimes.longest)
		nw.takeSent()
		if c.stream(1, 60, 4); nw.takeSent()[1] != 4*large {
			t.Error("the chains did not return after the partition")
		}
	})
}

// A member with a slow link costs a put no more than the grace, and a substitute replaces it where it is needed.
func TestChainWithSlowMember(t *testing.T) {
	for _, tt := range []struct{ nodes, copies int }{{3, 3}, {4, 2}} {
		onNetwork(t, fmt.Sprintf("%+v", tt), tt.nodes, func(t *testing.T, c *cluster, nw *network) {
			c.copies = tt.copies
			nw.limit(100e6, 1)
			nw.limit(large/2, 2)
			c.stream(1, 0, 24)
			began := time.Now()
			c.stream(1, 24, 24)
			if took := time.Since(began); took > 6*defaultTimes.grace {
				t.Errorf("two rounds of puts took %v", took)
			}
		})
	}
}

// A member that leaves, or whose disk is full, is replaced by the next node in the block's order.
func TestChainMemberIsReplaced(t *testing.T) {
	for place := range 3 {
		onNetwork(t, fmt.Sprint(place), 5, func(t *testing.T, c *cluster, _ *network) {
			c.copies = 3
			order := c.placement().Order(NameOf([32]byte{42}, data(1, large)))
			set(c, c.leaving, order[place], true)
			name, took, err := c.putLarge(100, 1)
			want := slices.Sorted(slices.Values(slices.Delete(order[:4], place, place+1)))
			if at := c.has(name); err != nil || took > 0 || !slices.Equal(at, want) {
				t.Errorf("%v after %v, on %v, want %v", err, took, at, want)
			}
		})
	}
}

// A node stores the block of a bad chain, but forwards it to nobody, and says so.
func TestBadChainIsNotForwarded(t *testing.T) {
	onNetwork(t, "", 11, func(t *testing.T, c *cluster, nw *network) {
		for i, rest := range [][]ids.Node{nil, {1}, {2}, {3}, {4, 5, 4}, {4, 1}, {100}, {4, 77}, {4, 5, 6, 7, 8, 9, 10, 11}} {
			b := data(i, 100)
			m := putMsg{nameMsg{Name: NameOf([32]byte{42}, b)}, &chainMsg{Writer: 3, Rest: rest}}
			answer, err := endpoint{c, 2}.Call(t.Context(), 1, MethodPut, m, b, nil)
			if nw.settle(); err != nil || len(answer) > 0 || !slices.Equal(c.has(m.Name), []ids.Node{1}) {
				t.Errorf("%v: answer %v, %v, on %v", rest, answer, err, c.has(m.Name))
			}
		}
	})
}

// Only a member's predecessor reports for it, and only for the put that it was asked for.
func TestStrayReportDoesNotCount(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		chain := c.chainOf(1)
		nw.setFault(func(ctx context.Context, way edge, _ string, _ []byte) error {
			if slices.Contains(chain[1:], way.to) {
				return hang(ctx)
			}
			return nil
		})
		time.AfterFunc(time.Second, func() {
			cs := c.nodes[100].chains
			cs.mu.Lock()
			id := slices.Collect(maps.Keys(cs.routes))[0]
			cs.mu.Unlock()
			for _, m := range []forwardedMsg{{Put: id + 1, To: chain[1]}, {Put: id, To: chain[2]}, {Put: id, To: chain[0]}, {Put: id, To: 77}} {
				m.Durable = true
				_, _, _ = cs.serveForwarded(t.Context(), chain[0], wire.MustMarshal(m), nil)
			}
		})
		if _, _, err := c.putLarge(100, 1); !errs.Has(err, errs.NoQuorum) {
			t.Error(err)
		}
	})
}

// The writer's own disk may read a block long after the put has returned.
func TestLateCopyKeepsItsBuffer(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		d := c.troubled()
		c.nodes[1].cfg.RPC = wiredEndpoint{endpoint{c, 1}, nw}
		goOn := d.hang()
		names := append(c.stream(1, 0, 3), c.stream(100, 3, 3)...)
		goOn()
		nw.settle()
		for i, name := range names {
			if got, err := c.nodes[1].store.Get(name, nil); err != nil || !slices.Equal(got, data(i, large)) {
				t.Errorf("block %d is wrong: %v", i, err)
			}
		}
	})
}

// TCP shares a full link unevenly, so a forwarder may fall behind its writer although nothing has failed.
func TestForwarderFallsBehind(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		nw.limit(4e6, 100)
		nw.limit(2e6, c.replicas...)
		names := c.stream(100, 0, 60)
		if late := c.nodes[100].stats().Degraded; late > 3 {
			t.Errorf("the writer ran ahead of %d blocks", late)
		}
		nw.settle()
		if sent := float64(nw.takeSent()[100]) / (60 * large); sent > 1.1 {
			t.Errorf("the writer sent %.2f bytes for each byte", sent)
		}
		if slices.ContainsFunc(names, func(name ids.BlockName) bool { return len(c.has(name)) != 3 }) {
			t.Error("a copy is missing")
		}
	})
}

// When a full link loses packets, all connections stand still for a while, which looks like stalled heads.
func TestPausedLinkCausesFewHedges(t *testing.T) {
	onNetwork(t, "", 3, func(t *testing.T, c *cluster, nw *network) {
		nw.limit(4e6, c.replicas...)
		nw.up[1] = time.Now().Add(time.Second)
		c.stream(1, 0, 12)
		nw.settle()
		if hedged := nw.takeSent()[1]/large - 12; hedged == 0 || hedged > 2 {
			t.Errorf("%d blocks were sent twice", hedged)
		}
	})
}
