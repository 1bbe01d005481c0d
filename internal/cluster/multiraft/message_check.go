package multiraft

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// maxLacking is how many heartbeats in a row may speak of entries that are not
// here before the log has lost them: one or two may be late, from before this
// replica began anew.
const maxLacking = 3

// lacks reports whether m is one heartbeat too many that speaks of entries which are
// not here.
func (g *Group) lacks(m *pb.Message) bool {
	if m.GetType() != pb.MsgHeartbeat {
		return false
	}
	if m.GetCommit() <= g.log.last || g.parked != nil {
		g.lacking = 0
	} else if m.GetTerm() >= g.rn.BasicStatus().GetTerm() {
		g.lacking++
	}
	return g.lacking > maxLacking
}

// acceptable refuses messages that a sound peer would not send to a sound
// replica, and appends when too much waits to be applied.
func (w *worker) acceptable(g *Group, m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgApp:
		return len(m.Entries) == 0 || !g.backlogged()
	case pb.MsgHeartbeat:
		if m.GetCommit() > g.log.last && g.parked == nil {
			// The leader is heard, so that nobody is elected meanwhile; what it says of
			// the log is not believed, for the log's end may be what it was long ago.
			m.Commit = new(g.rn.BasicStatus().GetCommit())
		}
	case pb.MsgVote, pb.MsgPreVote, pb.MsgVoteResp, pb.MsgPreVoteResp, pb.MsgTimeoutNow:
		return g.lacking == 0 && g.log.mayVote() // else this one might elect, or be, who lacks what is committed
	case pb.MsgAppResp:
		if m.GetIndex() <= g.log.last && m.GetRejectHint() <= g.log.last {
			return true
		}
		// Else it is of an earlier leader's entries, who may have been this node before
		// it lost its memory.
		if b := g.rn.BasicStatus(); b.RaftState == raft.StateLeader && m.GetTerm() == b.GetTerm() {
			w.recordContradiction(g, m, false)
		}
		return false
	case pb.MsgReadIndex:
		// Raft would pass it on in its sender's name, which the leader refuses,
		// and with it all that this node has to say. The sender asks again.
		return g.rn.BasicStatus().RaftState == raft.StateLeader && !g.out() // raft would not ask the only voter left
	}
	return true
}

// lost deals with a log that lacks what this replica has acknowledged: a leader's
// heartbeat speaks of no entry that is not committed and acknowledged by the one
// it is sent to. The disk has lost what it confirmed. Such a replica must not
// vote: it would help to elect who lacks the same. The commit index is kept, so
// that the next start finds the damage too; then the host ends, and does nothing
// more before.
func (w *worker) lost(g *Group, m *pb.Message) error {
	w.ending = true
	hard := proto.Clone(g.log.hard).(*pb.HardState)
	hard.Commit = m.Commit
	why := errs.E(errs.Corrupt, "follow", fmt.Sprintf("log of group %d", g.id), "the log ends at %d, but %v leads with entries up to %d that were acknowledged here: the disk has lost acknowledged writes",
		g.log.last, ids.Node(m.GetFrom()), m.GetCommit())
	if err := g.log.write(w.next.b, nil, hard); err != nil {
		return errors.Join(why, err)
	}
	w.mustSync(g)
	return w.after(g.synced, func() error { return why })
}
