package access

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestLimiter(t *testing.T) {
	var k limiter
	now := time.Unix(1000, 0)
	tell := func(peer ids.Node, times int) (told int) {
		for range times {
			if k.allowAudit(peer, now) {
				told++
			}
		}
		return told
	}
	if n := tell(2, 200); n != RefusalBurst {
		t.Errorf("%d refusals told", n)
	}
	if n := tell(3, 1); n != 1 {
		t.Error("the loud node's neighbour is not heard")
	}
	if _, err := k.propose(2, 100, now); !errs.Has(err, errs.Busy) || !strings.Contains(err.Error(), "recent proposals were refused") {
		t.Error(err)
	}
	now = now.Add(10 * time.Second)
	if n := tell(2, 200); n != 10*RefusalRate {
		t.Errorf("%d told ten seconds later", n)
	}

	// A proposal costs nothing of that unless it is refused.
	for range proposalBurst {
		settle, err := k.propose(3, 100, now)
		if err != nil {
			t.Fatal(err)
		}
		settle(false)
	}
	if _, err := k.propose(3, 100, now); !errs.Has(err, errs.Busy) || !strings.Contains(err.Error(), "sent too many proposals") {
		t.Error(err)
	}
	now = now.Add(time.Second)
	if _, err := k.propose(3, proposalRate*proposalBytes, now); !errs.Has(err, errs.Busy) { // it is one and its size
		t.Error(err)
	}
	now = now.Add(time.Hour)
	if settle, err := k.propose(3, state.MaxCommand, now); err != nil { // costs all there is, and no more
		t.Error(err)
	} else {
		settle(false)
	}
	n := 0
	for ; ; n++ {
		settle, err := k.propose(4, 1, now)
		if err != nil {
			break
		}
		settle(true)
	}
	if n != RefusalBurst {
		t.Errorf("%d refused proposals", n)
	}
	for i := range RefusalBurst { // no more in hand than might be refused
		if _, err := k.propose(5, 1, now); err != nil {
			t.Fatal(i, err)
		}
	}
	if _, err := k.propose(5, 1, now); !errs.Has(err, errs.Busy) {
		t.Error(err)
	}

	// What was dropped is told once.
	if p := k.proposals.Load(); p != 5 || k.refusals.Load() != 300 {
		t.Errorf("%d proposals and %d refusals dropped", p, k.refusals.Load())
	}
	told := map[ids.Node]uint64{}
	for {
		peer, untold, since := k.due(now)
		if untold == 0 {
			break
		}
		if told[peer] += untold; now.Sub(since) < SummaryEvery {
			t.Errorf("%v: told after %v", peer, now.Sub(since))
		}
	}
	if fmt.Sprint(told) != "map[n2:301 n3:2]" {
		t.Errorf("told: %v", told)
	}
	now = now.Add(SummaryEvery)
	if peer, untold, _ := k.due(now); peer != 4 && peer != 5 || untold != 1 {
		t.Errorf("%v %d", peer, untold)
	}
}

// A stranger is nobody if a read barrier that began after it had come has not
// shown it; it gets another look later, and is forgotten in the end. Their number
// is bounded.
func TestUnknownPeers(t *testing.T) {
	s := newUnknownPeers()
	nobody := func(ids.Node) bool { return false }
	before := time.Now().Add(-time.Second)
	if !s.meet(pki.Peer{Node: 7}) {
		t.Fatal("refused at first sight")
	}
	if got := s.judge(before, nobody); len(got) != 0 || !s.meet(pki.Peer{Node: 7}) {
		t.Fatalf("judged by what was read before it came: %v", got)
	}
	after := time.Now().Add(time.Second)
	if got := s.judge(after, func(ids.Node) bool { return true }); len(got) != 0 {
		t.Fatalf("a member is nobody: %v", got)
	}
	if got := s.judge(after, nobody); !slices.Equal(got, []ids.Node{7}) || s.meet(pki.Peer{Node: 7}) {
		t.Fatalf("not refused: %v", got)
	}
	if s.waiting(nobody) {
		t.Error("it is looked up again")
	}
	s.by[7].nobody = time.Now().Add(-2 * refusedFor)
	if !s.meet(pki.Peer{Node: 7}) || !s.waiting(nobody) {
		t.Error("refused for good")
	}
	if s.waiting(func(ids.Node) bool { return true }) || len(s.by) != 0 {
		t.Error("a member is looked up")
	}
	for i := range maxUnknown {
		if !s.meet(pki.Peer{Node: ids.Node(i + 10)}) {
			t.Fatalf("stranger %d is refused", i)
		}
	}
	if s.meet(pki.Peer{Node: 9}) || !s.meet(pki.Peer{Node: 10}) {
		t.Error("their number is not bounded")
	}
	for _, x := range s.by {
		x.last = time.Now().Add(-2 * ForgetUnknownAfter)
	}
	if s.waiting(nobody) || len(s.by) != 0 {
		t.Error("those that are gone are remembered")
	}
}
