package multiraft

import (
	"context"
	"slices"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// diverged returns a group whose first replica is cut off, and alone has some acknowledged commands. The other two
// have elected a leader.
func diverged(t *testing.T) *stage {
	t.Helper()
	st := forgetful(t)
	st.isolate(1, true)
	st.isolate(3, false)
	if !st.until("another leads", func() bool { l := st.leader(); return l != nil && l.id != 1 }) {
		t.Fatal(st.err)
	}
	return st
}

// The contradicted replica keeps its state, also when it returns after the leader has truncated the evidence.
func TestContradictionOutlastsRestart(t *testing.T) {
	st := diverged(t)
	one := st.actors[1]
	_, _, want, err := st.history(1)
	if err != nil {
		t.Fatal(err)
	}
	st.isolate(1, false)
	if !st.until("the contradiction is found", func() bool { return one.l.h.Contradiction() != nil }) {
		t.Fatal(st.err)
	}
	st.pass(1, func() bool { return true }) // the log is synced between ticks
	last := one.group().log.last
	one.end(nil)
	for st.leader().group().log.trunc <= last {
		if !st.put(1) {
			t.Fatal(st.err)
		}
	}
	one.boot(disk.Fault{}, nil)
	if err := one.l.h.Contradiction(); !errs.Has(err, errs.Stale) || one.group().Status().Contradicts == 0 {
		t.Errorf("after a restart: %v, %+v", err, one.group().Status())
	}
	st.pass(20*electionTicks, func() bool { return true })
	if _, _, got, err := st.history(1); err != nil || got != want {
		t.Fatalf("the leader's snapshot has replaced the state (%v)", err)
	}

	if err := one.l.h.ClearContradictions(func(ids.Node) bool { return false }); err != nil || one.l.h.Contradiction() == nil {
		t.Fatalf("the contradiction of a node that is not gone was cleared (%v)", err)
	}
	if err := one.l.h.ClearContradictions(func(ids.Node) bool { return true }); err != nil {
		t.Fatal(err)
	}
	one.end(nil)
	if one.boot(disk.Fault{}, nil); one.l.h.Contradiction() != nil {
		t.Error("the cleared contradiction has returned")
	}
}

// A replica that first returns after the other history's log was truncated gets only a snapshot, and keeps its state. The
// leader knows the earlier terms also after a restart.
func TestSnapshotOfAnotherHistoryIsRefused(t *testing.T) {
	st := diverged(t)
	one := st.actors[1]
	_, _, want, err := st.history(1)
	if err != nil {
		t.Fatal(err)
	}
	for last := one.group().log.last; min(st.actors[2].group().log.trunc, st.actors[3].group().log.trunc) <= last; {
		if !st.put(1) {
			t.Fatal(st.err)
		}
	}
	for _, id := range []ids.Node{2, 3} {
		st.actors[id].end(nil)
		st.actors[id].boot(disk.Fault{}, nil)
	}
	if !st.until("another leads again", func() bool { l := st.leader(); return l != nil && l.id != 1 }) {
		t.Fatal(st.err)
	}
	st.isolate(1, false)
	if !st.until("the contradiction is found", one.l.h.Frozen) {
		t.Fatal(st.err)
	}
	if _, _, got, err := st.history(1); err != nil || got != want {
		t.Fatalf("the leader's snapshot has replaced the state (%v)", err)
	}
}

// A stored log may have been truncated without an update of its terms.
func TestOutdatedTermsAreIgnored(t *testing.T) {
	v := slices.Concat(encodeTrunc(9, 3), encodeTrunc(1, 1), encodeTrunc(5, 3))
	if h := decodePast(v, 9, 3); h.at(4) != 1 || h.at(5) != 3 {
		t.Errorf("at their own truncation point: %v", h)
	}
	if h := decodePast(v, 20, 4); h != nil {
		t.Errorf("at a later one: %v", h)
	}
}

func FuzzDecodePast(f *testing.F) {
	f.Add(slices.Concat(encodeTrunc(9, 3), encodeTrunc(1, 1), encodeTrunc(5, 3)))
	f.Fuzz(func(t *testing.T, v []byte) {
		if h := decodePast(v, 9, 3).upTo(9, 3); !h.ordered() || h.at(9) != 3 {
			t.Errorf("%x gives %v", v, h)
		}
	})
}

func TestContradictedBy(t *testing.T) {
	st := forgetful(t)
	g := st.actors[1].group()
	l, commit := g.log, g.log.hard.GetCommit()
	own, err := l.Entries(commit, commit+1, maxAppend)
	if err != nil {
		t.Fatal(err)
	}
	term := own[0].GetTerm()
	app := func(after, afterTerm uint64, entries ...*pb.Entry) *pb.Message {
		return &pb.Message{Type: pb.MsgApp.Enum(), Index: &after, LogTerm: &afterTerm, Entries: entries}
	}
	snap := func(index, term uint64) *pb.Message {
		return &pb.Message{Type: pb.MsgSnap.Enum(), Snapshot: &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: &index, Term: &term}}}
	}
	for what, c := range map[string]struct {
		m    *pb.Message
		want bool
	}{
		"a repeated append":                  {app(commit-1, term, own[0]), false},
		"a new entry":                        {app(commit, term, &pb.Entry{Index: new(commit + 1), Term: new(term + 1)}), false},
		"another term before the entries":    {app(commit, term+1), true},
		"another term in an entry":           {app(commit-1, term, &pb.Entry{Index: &commit, Term: new(term + 1), Data: own[0].Data}), true},
		"other data in the same term":        {app(commit-1, term, &pb.Entry{Index: &commit, Term: &term, Data: []byte("other")}), true},
		"an older term in the truncated log": {snap(l.trunc-1, l.truncTerm), false},
		"a newer term in the truncated log":  {snap(l.trunc-1, l.truncTerm+1), true},
		"a later snapshot":                   {snap(commit+9, term+1), false},
		"a later snapshot of an older term":  {snap(commit+9, term-1), true},
	} {
		if got := g.contradictedBy(c.m); got != c.want {
			t.Errorf("%s contradicts: %v, want %v", what, got, c.want)
		}
	}
}

// A replica of another history passes a read barrier, because it has applied more entries than the leader. It must not
// match.
func TestMatchLeader(t *testing.T) {
	st := diverged(t)
	match := func(n ids.Node) (err error) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		done := make(chan error, 1)
		g := st.actors[n].group()
		go func() { done <- g.MatchLeader(ctx) }()
		for { // the stage's ticks do not wait for the goroutine
			select {
			case err := <-done:
				return err
			default:
				st.pass(1, func() bool { return true })
			}
		}
	}
	for _, n := range []ids.Node{2, 3} {
		if err := match(n); err != nil {
			t.Errorf("%v: %v", n, err)
		}
	}
	st.isolate(1, false)
	if err := match(1); !errs.Has(err, errs.Stale) {
		t.Errorf("the replica of the other history: %v", err)
	}
}
