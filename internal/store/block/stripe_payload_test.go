package block

import (
	"bytes"
	"fmt"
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

// beginUpgrade puts all nodes beside a release with another compressor, until the result is called.
func (s *striped) beginUpgrade() (finalize func()) {
	beside := true
	for _, id := range s.replicas {
		s.nodes[id].cfg.BesideOldCompressor = func() bool { return beside }
	}
	return func() { beside = false }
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

func TestNoCompressedShardsBesideTheOldCompressor(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		finalize := s.beginUpgrade()
		s.layout(twoOne, true)
		s.write(0, compressible)
		s.converge()
		s.expect(3, 0)
		finalize()
		s.converge()
		s.expect(0, 3)
	})
}

// The other release's holders compress the block as they did for the earlier layout.
func TestChangeOfLayoutKeepsThePayload(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, s *striped) {
		finalize := s.beginUpgrade()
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
			finalize()
		}
	})
}

// The other release's holders may have begun the new stripe, and so have no wants left.
func TestCopiesProtectABlockWhoseCompressionWaits(t *testing.T) {
	for begun := range fourTwo.K {
		t.Run(fmt.Sprint(begun), func(t *testing.T) {
			inBubble(t, 8, func(t *testing.T, s *striped) {
				s.layout(fourTwo, false)
				name := s.write(0, compressible)
				s.converge()
				finalize := s.beginUpgrade()
				s.layout(fourTwo, true)
				stripe := s.placement().Stripe(0, name)
				s.putForeignShards(name, stripe.Holders[:begun]...)
				s.converge()
				h := s.stored(name)
				if h.count(0) <= fourTwo.M || h.count(stripe.Form) != begun {
					t.Fatalf("before finalization, the block has %v", h.pieces)
				}
				s.remove(stripe.Holders[begun : begun+2]...)
				s.converge()
				if h := s.stored(name); h.count(0) <= fourTwo.M {
					t.Fatalf("after the loss of two nodes, the block has %v", h.pieces)
				}
				finalize()
				s.converge()
				s.converge()
				s.expect(0, 6)
				if got := s.payloads(name); len(got) != 1 {
					t.Errorf("the payloads are %v", got)
				}
			})
		})
	}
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

// A few copies do not protect a block whose earlier shards nobody repairs, so a node that leaves must wait for the new ones.
func TestChangeOfLayoutWithFewCopiesIsARepair(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, compressible)
		s.converge()
		s.layout(fourTwo, true)
		holders := s.placement().Stripe(0, name).Holders
		if err := s.nodes[holders[0]].store.Put(name, compressible); err != nil {
			t.Fatal(err)
		}
		last := s.nodes[holders[len(holders)-1]]
		if got := last.repairer.local.dutyFor(s.placement(), 0, name, s.stored(name)); !got.repairs() {
			t.Errorf("the duty is %v", got)
		}
	})
}

// A copy that waits for the upgrade frees nothing, so it must leave the space that the shards will need.
func TestInterimCopyLeavesTheReserve(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, compressible)
		s.converge()
		s.beginUpgrade()
		s.layout(fourTwo, true)
		holders := s.placement().Stripe(0, name).Holders
		s.putForeignShards(name, holders[0])
		s.sizes = map[ids.Node]int64{holders[1]: s.used(holders[1]) + reshapeReserve}
		rp, w := s.nodes[holders[1]].repairer, entryFor(s.placement(), ref{0, name}, time.Now())
		w.verdict = rp.assess(t.Context(), []*repairEntry{w})[0]
		if w.verdict.duty != fetchCopy || rp.local.full() || !rp.waitsForSpace(t.Context(), w) {
			t.Errorf("the copy does not wait: %+v, full: %v", w.verdict, rp.local.full())
		}
	})
}
