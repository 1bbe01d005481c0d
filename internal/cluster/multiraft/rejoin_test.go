package multiraft

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// n3 misses that the group shrinks to n1. n2 erases its replica and gets an empty one, so that the two are a majority of
// the voters that n3 knows. They must not start a second history.
func TestRejoinedReplicaElectsNoStaleLeader(t *testing.T) {
	n, ctx := newNetwork(), testCtx(t)
	nodes := three(t, n)
	n1, n2, n3 := nodes[0], nodes[1], nodes[2]
	g := n1.h.Group(tg)
	n.isolate(3, true)
	var proof Proof
	testenv.Await(t, "n1 alone has the group", func() bool {
		_ = n2.h.Group(tg).TransferLeadership(ctx, 1) // unless n1 leads already
		err := g.Reseat(ctx, nil, nil, []ids.Node{2, 3})
		if err == nil {
			proof, err = g.Prove(ctx)
		}
		return err == nil
	})
	if !slices.Equal(proof.Voters, []ids.Node{1}) || proof.Index <= n2.h.Group(tg).Status().Commit {
		t.Fatalf("the proof is %+v, and n2 has %+v", proof, n2.h.Group(tg).Status())
	}
	old := n2.h.Group(tg)
	if err := n2.h.Evict(tg); err != nil {
		t.Fatal(err)
	}
	if _, err := old.ReadIndex(ctx); !errs.Has(err, errs.Unavailable) {
		t.Fatalf("a read of the erased replica: %v", err)
	}
	if err := n2.h.JoinAfter(ctx, tg, proof.Term, proof.Index); err != nil {
		t.Fatal(err)
	}
	n2 = start(t, n, 2, n2.crash(), func(h *Host) {
		if err := h.Bootstrap(tg, []ids.Node{1, 2, 3}); !errs.Has(err, errs.Exists) {
			t.Fatalf("the group begins again: %v", err)
		}
		open(t, h)
	})
	n.isolate(1, true)
	n.isolate(3, false)
	stale, campaigns := n3.h.Group(tg), 0
	testenv.Await(t, "n3 has campaigned several times", func() bool {
		if st := n2.h.Group(tg).Status(); st.Commit > 0 || st.Term != proof.Term {
			t.Fatalf("n2 follows n3: %+v", st)
		}
		done := make(chan struct{})
		n3.h.in.push(event{kind: evCall, g: stale, fn: func() { _ = stale.rn.Campaign(); close(done) }})
		<-done
		campaigns++
		return campaigns > 20
	})

	n.isolate(1, false)
	testenv.Await(t, "n2 votes again", func() bool { return g.AddLearner(ctx, 2) == nil && g.Promote(ctx, 2) == nil })
	n1 = start(t, n, 1, n1.crash(), func(h *Host) { open(t, h) })
	leader(t, []*node{n1, n2})
}
