package multiraft

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/ids"
)

// Node 3 campaigns, and each of its attempts crosses the requests of nodes that never win.
func TestEachRivalHasOneChanceInATerm(t *testing.T) {
	const id = ids.Group(10)
	d := newDorm(t, 1)
	d.stop(1)
	d.stop(2)
	g := d.group(3, id)
	receive := func(from ids.Node, m *pb.Message) {
		m.From, m.To = new(uint64(from)), new(uint64(3))
		b, err := appendMessage(nil, id, m)
		d.must(err)
		d.must(d.hosts[3].h.Receive(from, b))
		d.pump()
	}
	// proceeds reports whether a majority of pre-votes starts an election, just after the rivals have asked for theirs.
	proceeds := func(rivals ...ids.Node) bool {
		d.pass(3 * electionTicks)
		term, last := g.Status().Term, g.log.last
		logTerm, err := g.log.Term(last)
		d.must(err)
		for _, n := range rivals {
			receive(n, &pb.Message{Type: pb.MsgPreVote.Enum(), Term: new(term + 1), Index: &last, LogTerm: &logTerm})
		}
		receive(2, &pb.Message{Type: pb.MsgPreVoteResp.Enum(), Term: new(term + 1)})
		return g.Status().Term > term
	}
	for i, attempt := range []struct {
		afterLeader bool
		rivals      []ids.Node
		want        bool
	}{
		{false, []ids.Node{1}, false},
		{true, []ids.Node{1}, false},
		{false, []ids.Node{1}, true},
		// The next term.
		{false, []ids.Node{2, 1}, false},
		{false, []ids.Node{1, 2}, false}, // node 2 may have yielded to node 1 as well
		{false, []ids.Node{1, 2}, true},
	} {
		if attempt.afterLeader {
			receive(1, &pb.Message{Type: pb.MsgHeartbeat.Enum(), Term: new(g.Status().Term)})
		}
		if got := proceeds(attempt.rivals...); got != attempt.want {
			t.Fatalf("attempt %d against %v: proceeds is %v", i, attempt.rivals, got)
		}
	}
}
