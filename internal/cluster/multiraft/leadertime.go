package multiraft

import (
	"encoding/binary"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/clock"
)

// Sole returns, where this replica leads, an instant before its election: no read or
// command that was asked for later has been confirmed by an earlier leader, nor will be.
func (g *Group) Sole() clock.Instant {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.st.Sole
}

// rule notes when there was a leader. What one confirms a majority has answered it,
// and of those at least one votes for the next: with its vote it says for how long it
// has heard none.
func (w *worker) rule(g *Group, m *pb.Message) {
	switch t := m.GetType(); {
	case g.leading, t == pb.MsgHeartbeat, t == pb.MsgApp:
		g.ruled = w.h.cfg.Now()
	case t == pb.MsgVoteResp && !m.GetReject():
		if m.GetTerm() != g.votedIn {
			g.votedIn, g.voted = m.GetTerm(), 0
		}
		silent, n := binary.Uvarint(m.GetContext())
		if n <= 0 || silent > uint64(w.h.cfg.Now()) {
			silent = 0
		}
		// Its clock may be a tenth faster than this one.
		g.voted = max(g.voted, w.h.cfg.Now()-clock.Instant(silent/10*9))
	}
}

// silence is for how long no leader was heard, as a vote says it.
func (w *worker) silence(g *Group) []byte {
	return binary.AppendUvarint(nil, uint64(w.h.cfg.Now().Sub(g.ruled)))
}

// reign is called when this replica has become the leader.
func (g *Group) reign() {
	sole := g.ruled
	if g.votedIn == g.rn.BasicStatus().GetTerm() {
		sole = max(sole, g.voted)
	}
	g.mu.Lock()
	g.st.Sole = sole
	g.mu.Unlock()
}
