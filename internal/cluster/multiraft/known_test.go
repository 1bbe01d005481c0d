package multiraft

import (
	"bytes"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Raft has replaced an entry and committed the replacement. The log still has the old entry, which a vote must not
// report as committed.
func TestReplacedEntryIsNotToldAsCommitted(t *testing.T) {
	s, g, _ := steppedHost(t, 1, 2, 3)
	quiesce(t, s)
	app := func(from, term, commit uint64) *pb.Message {
		return &pb.Message{Type: pb.MsgApp.Enum(), From: &from, To: new(uint64(1)), Term: &term, Index: new(uint64(1)), LogTerm: new(uint64(1)),
			Commit: &commit, Entries: []*pb.Entry{{Index: new(uint64(2)), Term: &term}}}
	}
	hearsBytes(t, s, 2, framed(t, app(2, 2, 1)))
	if err := g.rn.Step(app(3, 3, 2)); err != nil || g.rn.BasicStatus().GetCommit() != 2 {
		t.Fatalf("Raft has not committed the replacement: %v", err)
	}
	var o outgoing
	s.w.tellKnown(g, &o)
	if want := appendOwn(nil, tg, 1, 1); !bytes.Equal(o.buf, want) {
		t.Errorf("it reports %x, want %x", o.buf, want)
	}
}
