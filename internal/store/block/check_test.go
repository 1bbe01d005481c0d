package block

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
)

// A recovery brings back a deleted file whose block only another volume has kept. Once a check has found the block,
// neither that volume nor a power loss takes it away.
func TestCheckClaimsAnotherVolumesPiece(t *testing.T) {
	c := newCluster(t, 1)
	name := c.write(2, 1)
	c.collect(1)
	if err := c.nodes[1].claims.Sync(); err != nil {
		t.Fatal(err)
	}
	c.reference(1, name)
	got, err := c.nodes[100].Checker.Check(t.Context(), 1, Query{Volume: 1}, []ids.BlockName{name})
	if err != nil || got[0] != There {
		t.Fatalf("%v, %v", got, err)
	}
	n := c.restart(1, c.nodes[1].claimsDisk.Crash(0))
	c.unreference(2, name)
	if err := n.Journals.follow(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if out, err := n.Collector.collect(t.Context(), 2); err != nil || out.released != 1 {
		t.Fatalf("%+v, %v", out, err)
	}
	c.wantAt("the checked block", name, 1)
	c.unreference(1, name)
	c.collect(1)
	c.wantAt("the deleted block", name)
}

// The same holds for shards, also on nodes that hold nothing for the checked volume.
func TestReadableClaimsAnotherVolumesShards(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.volumes = []placement.Volume{{Copies: 3, EC: fourTwo}}
		s.fill(1, 999)
		s.converge()
		s.expect(0, 6)
		name := s.refs[0].name
		s.reference(2, name)
		if got, err := s.nodes[1].Checker.Readable(t.Context(), 2, []ids.BlockName{name}, nil); err != nil || !got[0] {
			t.Fatalf("%v, %v", got, err)
		}
		s.unreference(0, name)
		for _, id := range s.replicas {
			if err := s.nodes[id].Journals.follow(t.Context(), 0); err != nil {
				t.Fatal(err)
			}
			if out, err := s.nodes[id].Collector.collect(t.Context(), 0); err != nil || out.released != 1 || out.blocks != 0 {
				t.Errorf("%v: %+v, %v", id, out, err)
			}
		}
		s.expect(0, 6)
	})
}

// A check between the release of a piece and its drop must not save it, because it would then count as unknown and stay
// until all volumes have been asked.
func TestCheckDoesNotSaveAReleasedPiece(t *testing.T) {
	c := newCluster(t, 1)
	n, name := c.nodes[1], c.write(1, 1)
	c.collect(1)
	c.unreference(1, name)
	if err := n.Journals.follow(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	var check sync.WaitGroup
	ctx, checked := context.WithCancel(t.Context())
	defer checked()
	n.generationFaults.Set(disk.Fault{At: 1, Do: func() { // the release is being made durable
		check.Go(func() {
			if found, err := n.Ledger.piecesFor(t.Context(), 1, []ids.BlockName{name}); err != nil || found[0] != nil {
				t.Errorf("the patient check found %v, %v", found, err)
			}
		})
		check.Go(func() {
			defer checked()
			limited, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			defer cancel()
			if found, err := n.Ledger.piecesFor(limited, 1, []ids.BlockName{name}); err == nil {
				t.Errorf("the check found %v without waiting for the drop", found)
			}
		})
		for clock.Sleep(ctx, time.Millisecond) {
			if r, _ := n.claims.Get(name); len(r.Claims) > 0 {
				t.Errorf("the check has added claims: %+v", r.Claims)
				return
			}
		}
	}})
	out, err := n.Collector.collect(t.Context(), 1)
	check.Wait()
	if err != nil || out.blocks != 1 || ctx.Err() == nil {
		t.Errorf("%+v, %v; the check ran: %t", out, err, ctx.Err() != nil)
	}
}

// Reading a page of claims takes a cold disk far longer than an ordinary call may.
func TestCheckWaitsForSlowDisks(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.fill(1, 999)
		s.converge()
		for _, n := range s.replicas {
			set(s.cluster, s.delay, n, CheckAtOnce*10*time.Millisecond)
		}
		names := namesOf(s.refs)
		if got, err := s.nodes[100].Checker.Check(t.Context(), 1, Query{}, names); err != nil || got[0] != There {
			t.Errorf("Check: %v, %v", got, err)
		}
		if got, err := s.nodes[100].Checker.Readable(t.Context(), 0, names, nil); err != nil || !got[0] {
			t.Errorf("Readable: %v, %v", got, err)
		}
	})
}

// On a full disk, a check counts the pieces that are safe without a new claim, and refuses to count others.
func TestCheckOnFullDisk(t *testing.T) {
	inBubble(t, 1, func(t *testing.T, s *striped) {
		s.fill(1, 999)
		s.converge()
		s.mems[1].SetSize(claimRoom / 2)
		s.nodes[1].Ledger.budget.added.Store(claimAllowance)
		names := namesOf(s.refs)
		if got, err := s.nodes[100].Checker.Check(t.Context(), 1, Query{}, names); err != nil || got[0] != There {
			t.Errorf("the volume's own piece: %v, %v", got, err)
		}
		if got, err := s.nodes[100].Checker.Check(t.Context(), 1, Query{Volume: 2}, names); !errs.Has(err, errs.NoSpace) {
			t.Errorf("another volume's piece: %v, %v", got, err)
		}
		if got, err := s.nodes[100].Checker.Readable(t.Context(), 2, names, nil); !errs.Has(err, errs.NoSpace) || got[0] {
			t.Errorf("another volume's piece is readable: %v, %v", got, err)
		}
	})
}

// A node that has left one request unanswered costs no more time, and its blocks do not count as lost.
func TestReadableSkipsUnresponsiveNodes(t *testing.T) {
	inBubble(t, 1, func(t *testing.T, s *striped) {
		s.fill(1, 999)
		s.converge()
		set(s.cluster, s.silent, 1, true)
		start := time.Now()
		got, err := s.nodes[100].Checker.Readable(t.Context(), 0, namesOf(s.refs), map[ids.Node]error{1: errs.Timeout.Err()})
		if got[0] || !errs.Has(err, errs.Timeout) || time.Since(start) > 0 {
			t.Errorf("after %v: %v, %v", time.Since(start), got, err)
		}
	})
}
