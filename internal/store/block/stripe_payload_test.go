package block

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

var compressible = bytes.Repeat([]byte("a line of text\n"), 200)

// putForeignShards stores the shards that holders would make if their compressor had not shortened the block.
func (s *striped) putForeignShards(name ids.BlockName, holders ...ids.Node) {
	s.t.Helper()
	stripe := s.placement().Stripe(0, name)
	payload := erasure.NewPayload(erasure.Form(stripe.Form.K()), s.content[name])
	payload.Form = stripe.Form
	for _, id := range holders {
		if err := s.nodes[id].store.Put(stripe.Kind(id).Name(name), payload.Shard(name, erasure.Row(id))); err != nil {
			s.t.Fatal(err)
		}
	}
}

// payloads counts the shards of each payload.
func (s *striped) payloads(name ids.BlockName) map[erasure.Source]int {
	s.t.Helper()
	shards, err := s.nodes[s.replicas[0]].census.fetchShards(s.t.Context(), name, s.stored(name))
	if err != nil {
		s.t.Fatal(err)
	}
	counts := map[erasure.Source]int{}
	for _, shard := range shards {
		counts[shard.Source]++
	}
	return counts
}

// wantOnePayload checks that the shards of a block's present stripe are complete and decode together.
func (s *striped) wantOnePayload(name ids.BlockName, shards int) {
	s.t.Helper()
	form, all := s.placement().Stripe(0, name).Form, s.payloads(name)
	maps.DeleteFunc(all, func(source erasure.Source, _ int) bool { return source.Form != form })
	if !slices.Equal(slices.Collect(maps.Values(all)), []int{shards}) {
		s.t.Errorf("the payloads are %v, in %v", all, s.stored(name).pieces)
	}
}

// beginLeaving takes a node out of the placement. It still answers for its pieces.
func (s *striped) beginLeaving(id ids.Node) {
	s.locked(func() {
		s.leaving[id] = true
		s.replicas = slices.DeleteFunc(s.replicas, func(n ids.Node) bool { return n == id })
	})
	for _, n := range s.nodes {
		n.cfg.Holders = func() []ids.Node { return []ids.Node{id} }
	}
}

func withHandler(all map[string]handler, method string, h handler) map[string]handler {
	all = maps.Clone(all)
	all[method] = h
	return all
}

// However far another release has got with a stripe, the copies go only when all shards have one payload.
func TestStripesOfDifferentPayloadsConverge(t *testing.T) {
	for _, layout := range []erasure.Layout{twoOne, {K: 2, M: 2}, fourTwo} {
		for foreign := 1; foreign < layout.Width(); foreign++ {
			t.Run(fmt.Sprint(layout, " ", foreign), func(t *testing.T) {
				inBubble(t, layout.Width(), func(t *testing.T, s *striped) {
					s.layout(layout, true)
					name := s.write(0, compressible)
					for _, id := range s.replicas[foreign:] {
						s.build(id)
					}
					s.putForeignShards(name, s.replicas[:foreign]...)
					s.sweep(1)
					s.expect(3, layout.Width())
					s.converge()
					s.expect(0, layout.Width())
					if got := s.payloads(name); len(got) != 1 || s.nodes[1].Checker.damage.found.Load() != 0 {
						t.Errorf("the payloads are %v, or a shard has counted as damaged", got)
					}
				})
			})
		}
	}
}

func TestShardFromACopyFollowsTheStripe(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name := s.write(0, compressible)
		s.putForeignShards(name, 1, 2)
		s.build(3)
		if got := s.payloads(name); len(got) != 1 || len(s.stored(name).pieces) != 6 {
			t.Errorf("the payloads are %v", got)
		}
	})
}

// The absent node's shard makes the other release's stripe decodable.
func TestForeignShardStaysWhileANodeIsAbsent(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name := s.write(0, compressible)
		s.build(3)
		s.putForeignShards(name, 1, 2)
		s.locked(func() { s.dead[2] = true })
		if v := s.nodes[1].Checker.VerifyStripes(t.Context(), []ids.BlockName{name})[0]; !v.Readable || len(v.Replaced) > 0 {
			t.Errorf("%+v", v)
		}
	})
}

// The other release's holders compress the block as they did for the earlier layout.
func TestChangeOfLayoutKeepsThePayload(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name := s.write(0, compressible)
		s.putForeignShards(name, s.placement().Stripe(0, name).Holders...)
		s.converge()
		s.expect(0, 3)
		for _, l := range []erasure.Layout{{K: 3, M: 1}, twoOne} {
			s.layout(l, true)
			holders := s.placement().Stripe(0, name).Holders
			s.putForeignShards(name, holders[0])
			for _, id := range holders[1:] {
				s.build(id)
			}
			if got := s.payloads(name); len(got) != 2 { // one of each layout
				t.Fatalf("%v: the payloads are %v", l, got)
			}
			s.converge()
			s.expect(0, l.Width())
		}
	})
}

// A node can fail between the decision to rebuild a shard and the rebuilding.
func TestNoShardOfAnotherPayloadWhileANodeIsAbsent(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name := s.write(0, compressible)
		s.putForeignShards(name, 1, 2)
		s.locked(func() { s.dead[2] = true })
		if _, _, err := s.nodes[3].Converter.maker.makeShard(t.Context(), 0, name, twoOne.Form(true)); !errs.Has(err, errs.Unavailable) {
			t.Errorf("got %v, and the payloads %v", err, s.payloads(name))
		}
	})
}

// Repair counts a stripe as complete without reading it, so a node that leaves may take the last other pieces with it.
func TestRepairCompletesNoStripeWithAnotherPayload(t *testing.T) {
	for foreign := 1; foreign < fourTwo.K; foreign++ {
		t.Run(fmt.Sprint(foreign), func(t *testing.T) {
			inBubble(t, 6, func(t *testing.T, s *striped) {
				s.layout(fourTwo, false)
				name := s.write(0, compressible)
				s.converge()
				s.layout(fourTwo, true)
				stripe := s.placement().Stripe(0, name)
				s.putForeignShards(name, stripe.Holders[:foreign]...)
				for range 2 { // without a collection, which would reconcile the payloads
					for _, id := range stripe.Holders[foreign:] {
						s.build(id)
					}
				}
				if got := s.payloads(name); len(got) != 2 || !s.stored(name).complete(stripe) { // one of each layout
					t.Errorf("the payloads are %v, in %v", got, s.stored(name).pieces)
				}
			})
		})
	}
}

// Nobody repairs the shards of an earlier layout, nor the copies that release 0.5 has made while it could not compress.
// A node that leaves waits until the others are whole, so they must not be before the new stripe is complete.
func TestBegunCompressionIsARepair(t *testing.T) {
	for copies := range 3 {
		t.Run(fmt.Sprint(copies), func(t *testing.T) {
			inBubble(t, 4, func(t *testing.T, s *striped) {
				s.layout(twoOne, false)
				name := s.write(0, compressible)
				s.converge()
				s.layout(twoOne, true)
				holders := s.placement().Stripe(0, name).Holders
				s.putForeignShards(name, holders[0])
				for _, id := range holders[1:][:copies] {
					if err := s.nodes[id].store.Put(name, compressible); err != nil {
						t.Fatal(err)
					}
				}
				s.beginLeaving(holders[1])
				for range 3 {
					whole := true
					for _, id := range s.replicas {
						s.repair(id)
						whole = whole && s.nodes[id].repairer.list.drained()
					}
					if whole {
						s.remove(holders[1])
						s.wantOnePayload(name, 3)
						return
					}
				}
				t.Errorf("repair does not end, and the block has %v", s.stored(name).pieces)
			})
		})
	}
}

// A copy frees nothing during a change of layout, so it must leave the space that the shards will need.
func TestCopyLeavesTheReserve(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, compressible)
		s.converge()
		s.layout(fourTwo, true)
		holders := s.placement().Stripe(0, name).Holders
		s.putForeignShards(name, holders[0])
		if err := s.nodes[holders[0]].store.Put(name, compressible); err != nil {
			t.Fatal(err)
		}
		s.sizes = map[ids.Node]int64{holders[1]: s.used(holders[1]) + reshapeReserve}
		rp, w := s.nodes[holders[1]].repairer, entryFor(s.placement(), ref{0, name}, time.Now())
		w.verdict = rp.assess(t.Context(), []*repairEntry{w})[0]
		if w.verdict.duty != fetchCopy || rp.local.full() || !rp.waitsForSpace(t.Context(), w) {
			t.Errorf("the copy does not wait: %+v, full: %v", w.verdict, rp.local.full())
		}
	})
}

func TestNoShardBesideOneThatCannotBeRead(t *testing.T) {
	for _, method := range []string{methodPieces, MethodGet} {
		t.Run(method, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, s *striped) {
				s.layout(twoOne, true)
				name := s.write(0, compressible)
				s.putForeignShards(name, 1)
				serve := s.handlers[1][method]
				set(s.cluster, s.handlers, 1, withHandler(s.handlers[1], method, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
					return nil, nil, errs.Busy.Err()
				}))
				if _, _, err := s.nodes[3].Converter.maker.makeShard(t.Context(), 0, name, twoOne.Form(true)); !errs.Has(err, errs.Unavailable) {
					t.Errorf("got %v, and the pieces %v", err, s.stored(name).pieces)
				}
				set(s.cluster, s.handlers, 1, withHandler(s.handlers[1], method, serve))
				s.converge()
				s.wantOnePayload(name, 3)
			})
		})
	}
}

// Each release that has changed the layout of a compressed volume may have used its own compressor.
func TestEarlierPayloadDoesNotJoinAnother(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name := s.write(0, compressible)
		s.converge()
		s.layout(erasure.Layout{K: 3, M: 1}, true)
		s.putForeignShards(name, 1)
		for range 2 { // without a collection, which would reconcile the payloads
			for _, id := range s.replicas {
				s.build(id)
			}
		}
		s.wantOnePayload(name, 4)
	})
}

// The stripe is complete, so no node lacks anything, but it would not survive the loss of a holder.
func TestLeavingNodeSettlesAStripeOfTwoPayloads(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, s *striped) {
		s.layout(twoOne, true)
		name, young := s.write(0, compressible), data(1, 999)
		s.converge()
		leaver := s.placement().Stripe(0, name).Holders[0]
		s.beginLeaving(leaver)
		holders := s.placement().Stripe(0, name).Holders
		s.build(holders[2])
		stripe := s.placement().Stripe(0, name)
		s.nodes[holders[0]].store.Forget(stripe.Kind(holders[0]).Name(name))
		s.putForeignShards(name, holders[0])
		if got := s.payloads(name); len(got) != 2 || !s.stored(name).complete(stripe) {
			t.Fatalf("the payloads are %v, in %v", got, s.stored(name).pieces)
		}
		if err := s.nodes[leaver].repairer.local.restoreCopy(0, s.write(0, young), young); err != nil { // it has no stripe to wait for
			t.Fatal(err)
		}
		var left Unsettled
		settle := func(when string, want int) {
			var err error
			if left, err = s.nodes[leaver].Collector.SettleStripes(t.Context(), left); left.Len() != want || err != nil {
				t.Fatalf("%s: %d stripes are unsettled, want %d: %v", when, left.Len(), want, err)
			}
		}
		set(s.cluster, s.fails, holders[1], errs.Busy.Err())
		settle("while a holder fails", 2)
		set(s.cluster, s.fails, holders[1], nil)
		settle("at first", 1)
		settle("afterwards", 0)
		s.remove(leaver)
		s.wantOnePayload(name, 3)
	})
}
