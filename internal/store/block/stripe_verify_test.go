package block

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

// flip changes a bit of a node's shard and returns the original. sealed gives the wrong shard a valid checksum.
func (s *striped) flip(id ids.Node, name ids.BlockName, sealed bool) (good []byte) {
	s.t.Helper()
	store, stored := s.nodes[id].store, s.placement().Stripe(0, name).Kind(id).Name(name)
	good, err := store.Get(stored, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	bad := bytes.Clone(good)
	if bad[100+id] ^= 1; sealed {
		binary.LittleEndian.PutUint32(bad[4:], crc32.Checksum(bad[8:], crc32.MakeTable(crc32.Castagnoli)))
	}
	store.Forget(stored)
	if err := store.Put(stored, bad); err != nil {
		s.t.Fatal(err)
	}
	return good
}

// failOpens makes a node's shard unreadable until its fault is cleared.
func (s *striped) failOpens(id ids.Node, name ids.BlockName) {
	s.t.Helper()
	for i := range byte(2) { // seals the shard's segment
		if err := s.nodes[id].store.Put([32]byte{i}, make([]byte, 64<<10)); err != nil {
			s.t.Fatal(err)
		}
	}
	s.boot(id, s.mems[id].Clone()) // closes its files
	s.nodes[id].store.Forget(name)
	s.faults[id].Set(disk.Fault{Kinds: disk.OpOpen, At: 1, Err: syscall.EMFILE})
}

// Any M wrong shards are bypassed and replaced. With one more, the block is unreadable and nothing is dropped.
func TestVerifyStripes(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, data(1, 999))
		s.converge()
		expect := func(readable bool, replaced ...ids.Node) {
			t.Helper()
			v := s.nodes[100].Checker.VerifyStripes(t.Context(), []ids.BlockName{name})[0]
			if slices.Sort(v.Replaced); v.Err != nil || v.Readable != readable || !slices.Equal(v.Replaced, replaced) || len(s.stored(name).pieces) != 6 {
				t.Fatalf("%+v, want %v and %v", v, readable, replaced)
			}
		}
		for i, a := range s.replicas {
			for _, b := range s.replicas[i+1:] {
				s.flip(a, name, true)
				s.flip(b, name, true)
				s.readAll(1)
				expect(true, a, b)
			}
		}
		expect(true)
		for _, id := range s.replicas[:3] {
			s.flip(id, name, true)
		}
		expect(false)
	})
}

// A replacement is reported even if another node's shard could not be compared.
func TestVerifyStripesWithUnavailableShard(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, data(1, 999))
		s.converge()
		s.flip(1, name, true)
		s.failOpens(2, name)
		v := s.nodes[100].Checker.VerifyStripes(t.Context(), []ids.BlockName{name})[0]
		if !v.Readable || v.Err == nil || !slices.Equal(v.Replaced, []ids.Node{1}) {
			t.Errorf("%+v, want a readable block, an error, and a replacement on node 1", v)
		}
	})
}

func TestDamagedShardReplacesNoCopy(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, false)
		name := s.write(0, data(1, 999))
		for _, id := range s.replicas {
			s.build(id)
		}
		s.flip(2, name, false)
		s.sweep(1)
		s.expect(3, 2)
		s.converge()
		s.expect(0, 3)
	})
}

// A shard that cannot be opened at the moment is not lost, for its holder or for a peer.
func TestTemporaryShardError(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, false)
		name := s.write(0, data(1, 999))
		s.converge()
		s.nodes[1].store.Forget(erasure.Kind{Form: 2}.Name(name))
		s.failOpens(2, name)
		for _, id := range s.replicas {
			if _, err := s.nodes[id].Get(t.Context(), name); !errs.Has(err, errs.Unavailable) {
				t.Errorf("read at %v: %v", id, err)
			}
		}
		if v := s.nodes[3].Checker.VerifyStripes(t.Context(), []ids.BlockName{name})[0]; v.Err == nil {
			t.Errorf("verification: %+v", v)
		}
		s.faults[2].Set(disk.Fault{})
		s.readAll(3)
	})
}
