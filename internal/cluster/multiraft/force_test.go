package multiraft

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/voters"
)

// rescue brings the group back with the survivors, and returns the change that was forced.
func rescue(t *testing.T, survivors []*node, lost ...ids.Node) (forced voters.Force) {
	t.Helper()
	ctx := testCtx(t)
	for ; ; time.Sleep(time.Millisecond) {
		var all []voters.Replica
		for _, nd := range survivors {
			r, err := nd.h.Group(tg).Replica(ctx)
			if err != nil || ctx.Err() != nil {
				t.Fatal(err, all)
			}
			all = append(all, r)
		}
		switch v, f := voters.Rescue(all); v {
		case voters.Serving:
			return forced
		case voters.Settling:
		case voters.Stuck:
			i := slices.IndexFunc(survivors, func(nd *node) bool { return nd.id == f.Node })
			if err := survivors[i].h.Group(tg).Force(ctx, f, lost); err == nil {
				forced = f
			} else if !errs.Has(err, errs.Busy) {
				t.Fatal(err)
			}
		default:
			t.Fatalf("verdict %d on %+v", v, all)
		}
	}
}

// One of two voters is lost: the other continues with everything that was acknowledged, a
// learner follows, and the lost one can neither lead nor disturb.
func TestForce(t *testing.T) {
	n := newNetwork()
	ctx := testCtx(t)
	first := start(t, n, 1, vfs.NewCrashableMem(), func(h *Host) { bootstrap(t, h, 1) })
	joined := func(id ids.Node) *node {
		nd := start(t, n, id, vfs.NewCrashableMem(), func(h *Host) {
			if err := h.Join(tg); err != nil {
				t.Fatal(err)
			}
			open(t, h)
		})
		if err := first.h.Group(tg).AddLearner(ctx, id); err != nil {
			t.Fatal(err)
		}
		if _, err := nd.h.Group(tg).ReadIndex(ctx); err != nil {
			t.Fatal(err)
		}
		return nd
	}
	second, learner := joined(2), joined(3)
	for errs.Has(first.h.Group(tg).Promote(ctx, 2), errs.Busy) {
	}
	put(t, []*node{first, second}, "x", 49, 0)
	var acked uint64 // how many commands the last acknowledged one found, itself included
	for ok := false; !ok; {
		var err error
		if acked, ok, err = propose(ctx, []*node{first, second}, "last"); err != nil {
			t.Fatal(err)
		}
	}
	lost := leader(t, []*node{first, second})
	rest := first
	if lost == first {
		rest = second
	}
	lostFS, restFS := lost.crash(), rest.crash()

	rest = start(t, n, rest.id, restFS, func(h *Host) {
		if v, out, err := h.LastVoters(tg); err != nil || !slices.Equal(v, []ids.Node{1, 2}) || len(out) > 0 {
			t.Fatalf("the voters are %v and %v: %v", v, out, err)
		}
		open(t, h)
	})
	stale := voters.Force{Node: rest.id, Last: 1, Term: 1000, Voters: []ids.Node{rest.id}}
	if err := rest.h.Group(tg).Force(ctx, stale, []ids.Node{lost.id}); !errs.Has(err, errs.Busy) {
		t.Fatalf("a change for another log: %v", err)
	}
	if err := rest.h.Group(tg).Force(ctx, stale, []ids.Node{rest.id}); !errs.Has(err, errs.Invalid) {
		t.Fatalf("without itself: %v", err)
	}
	rescue(t, []*node{rest}, lost.id)
	rest = start(t, n, rest.id, rest.crash(), func(h *Host) { open(t, h) })
	g := leader(t, []*node{rest}).h.Group(tg)
	if _, _, err := g.Propose(ctx, []byte("alone")); err != nil {
		t.Fatal(err)
	}
	same(t, []*node{rest, learner})
	hasAll(t, rest, "x", 49, 0)
	if got := count(t, g); got != acked+1 {
		t.Fatalf("%d commands, want %d", got, acked+1)
	}
	for _, nd := range []*node{rest, learner} {
		if st := nd.h.Group(tg).Status(); !slices.Equal(st.Voters, []ids.Node{rest.id}) || !slices.Equal(st.Learners, []ids.Node{3}) {
			t.Fatalf("%v believes %+v", nd.id, st)
		}
	}
	// What is left of the lost one can neither lead nor disturb.
	term := g.Status().Term
	back := start(t, n, lost.id, lostFS, func(h *Host) { open(t, h) })
	for i := range 20 {
		if _, _, err := g.Propose(ctx, fmt.Append(nil, "still alone", i)); err != nil {
			t.Fatal(err)
		}
	}
	if back.h.Group(tg).IsLeader() || g.Status().Term != term {
		t.Fatalf("it leads: %v; term %d after %d", back.h.Group(tg).IsLeader(), g.Status().Term, term)
	}
}

// Of five voters two survive. The one that is ahead wins, also if it is a witness, and both end
// with everything that it had.
func TestForceTakesTheMostRecentLog(t *testing.T) {
	for _, witness := range []bool{false, true} {
		t.Run(fmt.Sprint("witness=", witness), func(t *testing.T) {
			t.Parallel()
			n := newNetwork()
			n.witness = map[ids.Node]bool{5: witness}
			var all []*node
			for id := range ids.Node(5) {
				all = append(all, start(t, n, id+1, vfs.NewCrashableMem(), func(h *Host) { bootstrap(t, h, 1, 2, 3, 4, 5) }))
			}
			full := all // any of them may win an election
			if witness {
				full = all[:4]
			}
			put(t, full, "early", 10, 10)
			lead(t, all, all[1])
			same(t, full)
			n.isolate(1, true)
			put(t, full[1:], "late", 10, 10)
			late, err := all[1].h.Group(tg).ReadIndex(testCtx(t)) // a new leader's status may not show the commits yet
			if err != nil {
				t.Fatal(err)
			}
			caught(t, all[4], late)
			n.isolate(5, true)
			for _, nd := range all[1:4] {
				nd.crash()
			}
			n.isolate(1, false)
			n.isolate(5, false)
			survivors := []*node{all[0], all[4]}
			if f := rescue(t, survivors, 2, 3, 4); f.Node != 5 {
				t.Fatalf("forced %+v", f)
			}
			if witness {
				survivors = survivors[:1]
			}
			put(t, survivors, "after", 3, 10)
			same(t, survivors)
			hasAll(t, all[0], "early", 10, 10)
			hasAll(t, all[0], "late", 10, 10)
			if f := rescue(t, []*node{all[0], all[4]}, 2, 3, 4); f.Node != 0 {
				t.Errorf("forced again: %+v", f)
			}
		})
	}
}

// The forced changes apply to any configuration, a joint one included.
func TestForcedChanges(t *testing.T) {
	for _, c := range []*pb.ConfState{
		{Voters: []uint64{1, 2, 3}, Learners: []uint64{4}},
		{Voters: []uint64{2, 3, 4}, Learners: []uint64{1}},
		{Voters: []uint64{2, 3, 4}},
		{Voters: []uint64{2, 3, 4}, VotersOutgoing: []uint64{1, 2, 3}, LearnersNext: []uint64{1}, AutoLeave: new(true)},
		{Voters: []uint64{1, 2, 3}, VotersOutgoing: []uint64{2, 3, 4}, LearnersNext: []uint64{4}, AutoLeave: new(true)},
	} {
		l := &groupLog{tails: &tails{logs: map[*groupLog]bool{}}}
		for _, cc := range forcedChanges(c, []ids.Node{1}, []ids.Node{2, 3, 9}) {
			data, err := proto.Marshal(cc)
			if err != nil {
				t.Fatal(err)
			}
			l.take([]*pb.Entry{{Type: pb.EntryConfChangeV2.Enum(), Index: new(l.last + 1), Term: new(uint64(1)), Data: data}}, nil)
		}
		got, err := l.lastConf(c, 0)
		if err != nil || !slices.Equal(got.Voters, []uint64{1}) || !slices.Equal(got.Learners, []uint64{4}) || len(got.VotersOutgoing) > 0 {
			t.Errorf("%v becomes %v: %v", c, got, err)
		}
	}
}
