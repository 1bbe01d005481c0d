package multiraft

import (
	"fmt"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
)

// forgetful makes a group of three whose second has lost what it and the first
// have acknowledged, while the third was away.
func forgetful(t *testing.T) *stage {
	t.Helper()
	st := newStage(1, 0, 0, 1, 2, 3)
	t.Cleanup(st.close)
	for id := ids.Node(1); id <= 3; id++ {
		st.actors[id].boot(disk.Fault{}, func(h *Host) error { return h.Bootstrap(tg, []ids.Node{1, 2, 3}) })
	}
	if !st.lead(1) || !st.put(2) || !st.equal() {
		t.Fatal(st.err)
	}
	two := st.actors[2]
	old := two.disk.Crash(0) // what a lying disk keeps
	st.isolate(3, true)
	if !st.put(3) {
		t.Fatal(st.err)
	}
	two.end(nil)
	two.disk = old
	two.boot(disk.Fault{}, nil)
	return st
}

// pass lets ticks pass; each is told when it is over.
func (st *stage) pass(ticks int, each func() (on bool)) {
	for end := st.now() + ticks; st.now() < end; {
		if st.pump() {
			continue
		}
		st.ticks.Add(1)
		for _, a := range st.cast() {
			if a.l != nil {
				a.do(a.l.s.Tick)
			}
		}
		if !each() {
			return
		}
	}
}

// TestLackingElectsNobody: a replica that has heard that it lacks what it
// acknowledged neither leads nor votes, however early its leader is gone.
func TestLackingElectsNobody(t *testing.T) {
	for beats := 1; beats <= maxLacking; beats++ {
		t.Run(fmt.Sprint(beats), func(t *testing.T) {
			st := forgetful(t)
			two, three := st.actors[2], st.actors[3]
			if !st.until("beats", func() bool { return two.group().lacking >= beats }) {
				t.Fatal(st.err)
			}
			st.isolate(1, true)
			st.isolate(3, false)
			st.pass(12*electionTicks, func() bool {
				for _, a := range []*actor{two, three} {
					if a.l != nil && a.group().Status().Role == Leader {
						t.Errorf("%v leads without what was acknowledged", a.id)
						return false
					}
				}
				return true
			})
			st.isolate(1, false)
			if !st.put(1) || !st.equal() { // with the same leader it ends and comes back no more, with a new one it is filled again
				t.Fatal(st.err)
			}
		})
	}
}

// TestLackingIsFoundByTwo: the leader keeps its majority, and its term, until the
// damage is found, with nobody else there too.
func TestLackingIsFoundByTwo(t *testing.T) {
	st := forgetful(t)
	term := st.actors[1].group().Status().Term
	st.until("two ends", func() bool { return st.actors[2].l == nil || st.actors[1].group().Status().Term != term })
	if st.actors[2].l != nil {
		t.Errorf("it goes on: term %d, now %d", term, st.actors[1].group().Status().Term)
	}
}

// TestContradictionIsTold: where two of three have lost the same before they heard of
// it, the one that has it takes nothing from them, says so, and does not drown them.
func TestContradictionIsTold(t *testing.T) {
	st := forgetful(t)
	one, two, three := st.actors[1], st.actors[2], st.actors[3]
	st.isolate(1, true) // two has heard nothing
	st.isolate(3, false)
	if !st.until("one leads", func() bool {
		return two.group().Status().Role == Leader || three.group().Status().Role == Leader
	}) {
		t.Fatal(st.err)
	}
	commit := one.group().Status().Commit
	st.isolate(1, false)
	if !st.until("it is told", func() bool {
		return one.group().Status().Contradicts != 0 || two.group().Status().Contradicts == 1 || three.group().Status().Contradicts == 1
	}) {
		t.Fatal(st.err)
	}
	st.pass(4*electionTicks, func() bool { return true }) // it comes to rest between ticks
	s := one.group().Status()
	if s.Commit != commit || s.Role == Leader {
		t.Errorf("the first went on: %+v", s)
	}
	v, err := one.group().View()
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	have, _, _, err := history(v)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range st.acked {
		if !have[c] {
			t.Errorf("the first lacks %q", c)
		}
	}
}

// One step handles two appends. The first replaces an entry and commits it, and the second follows that entry, which
// only Raft has so far.
func TestReplacedEntryIsNoContradiction(t *testing.T) {
	s, g, _ := steppedHost(t, 1, 2, 3)
	quiesce(t, s)
	app := func(from ids.Node, term, after, afterTerm, commit uint64) {
		b, err := appendMessage(nil, tg, &pb.Message{Type: pb.MsgApp.Enum(), From: new(uint64(from)), To: new(uint64(1)), Term: &term,
			Index: &after, LogTerm: &afterTerm, Commit: &commit, Entries: []*pb.Entry{{Index: new(after + 1), Term: &term}}})
		if err == nil {
			err = s.h.Receive(from, b)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	app(2, 2, 1, 1, 1)
	quiesce(t, s)
	app(3, 3, 1, 1, 2)
	app(3, 3, 2, 3, 3)
	quiesce(t, s)
	if st := g.Status(); st.Contradicts != 0 || st.Applied != 3 {
		t.Errorf("%+v", st)
	}
}

// In one step, Raft replaces an entry and forgets its leader. The log still has the old entry, so news that the
// old entry is committed must not commit the new one.
func TestReplacedEntryIsNotTakenForCommitted(t *testing.T) {
	gone, err := proto.Marshal(change(pb.ConfChangeRemoveNode, 3))
	if err != nil {
		t.Fatal(err)
	}
	msg := func(from uint64, m *pb.Message) []byte {
		m.From, m.To = &from, new(uint64(1))
		return framed(t, m)
	}
	app := func(from, term, commit uint64, e *pb.Entry) []byte {
		e.Index, e.Term = new(uint64(2)), &term
		return msg(from, &pb.Message{Type: pb.MsgApp.Enum(), Term: &term, Index: new(uint64(1)), LogTerm: new(uint64(1)), Commit: &commit, Entries: []*pb.Entry{e}})
	}
	s, g, _ := steppedHost(t, 1, 2, 3)
	quiesce(t, s)
	hearsBytes(t, s, 2, app(2, 2, 1, &pb.Entry{Type: pb.EntryConfChangeV2.Enum(), Data: gone}))

	// Node 2 has committed the old entry in a later term, while node 3's append was in transit.
	if err := s.h.Receive(3, app(3, 3, 1, &pb.Entry{})); err != nil {
		t.Fatal(err)
	}
	hearsBytes(t, s, 2, appendOwn(msg(2, &pb.Message{Type: pb.MsgVoteResp.Enum(), Term: new(uint64(5)), Reject: new(true)}), tg, 2, 2))
	if st := g.Status(); st.Term != 5 || st.Commit != 1 {
		t.Errorf("it committed the replacement: %+v", st)
	}
}
