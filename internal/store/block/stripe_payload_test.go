package block

import (
	"bytes"
	"fmt"
	"testing"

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
	shards, err := s.nodes[1].census.fetchShards(s.t.Context(), name, s.stored(name))
	if err != nil {
		s.t.Fatal(err)
	}
	counts := map[erasure.Source]int{}
	for _, shard := range shards {
		counts[shard.Source]++
	}
	return counts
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
		beside := true
		for _, id := range s.replicas {
			s.nodes[id].cfg.BesideOldCompressor = func() bool { return beside }
		}
		s.layout(twoOne, true)
		s.write(0, compressible)
		s.converge()
		s.expect(3, 0)
		beside = false
		s.converge()
		s.expect(0, 3)
	})
}
