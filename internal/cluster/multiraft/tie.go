package multiraft

import (
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/ids"
)

// yieldTicks is how long a pre-candidate that yields ignores its pre-votes, which is enough for its rival to win.
const yieldTicks = 2 * heartbeatTicks

// tie records to whom a pre-candidate has yielded since it last had a leader or changed its term.
type tie struct {
	term  uint64
	until uint64   // it ignores pre-votes before this tick
	rival ids.Node // the best-ranked node that it waits for until then; 0: none
	tried ids.Node // this node and all that rank before it have had their chance; 0: none
}

// yields settles a tie between pre-candidates, which would otherwise each vote for themselves and lose an election
// timeout. The lower-ranked one ignores its pre-votes for a moment, if the other's log is as recent. It reports whether
// m is such a pre-vote.
func (w *worker) yields(g *Group, m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgPreVote:
		b, from := g.rn.BasicStatus(), ids.Node(m.GetFrom())
		term, _ := g.log.Term(g.log.last) // the last entry's term is always known
		recent := m.GetLogTerm() > term || m.GetLogTerm() == term && m.GetIndex() >= g.log.last
		if b.RaftState == raft.StatePreCandidate && m.GetTerm() > b.GetTerm() && recent && w.h.outranks(from, w.h.cfg.Self) {
			w.yieldTo(&g.tie, from, b.GetTerm())
		}
	case pb.MsgPreVoteResp:
		return !m.GetReject() && w.ticks < g.tie.until
	}
	return false
}

// yieldTo gives each rival one chance in a term. A node that can send but not receive never wins, and Raft keeps a
// pre-candidate's timeout, so that node's requests could otherwise block every later attempt too.
func (w *worker) yieldTo(t *tie, rival ids.Node, term uint64) {
	switch {
	case t.term != term:
		*t = tie{term: term}
	case t.rival != 0 && w.ticks >= t.until:
		t.tried, t.rival = t.rival, 0
	}
	if t.tried != 0 && !w.h.outranks(t.tried, rival) {
		return
	}
	if t.rival == 0 || w.h.outranks(rival, t.rival) {
		t.rival, t.until = rival, w.ticks+yieldTicks
	}
}

// outranks reports whether a wins a tie against b: full replicas rank before witnesses, and then by node ID.
func (h *Host) outranks(a, b ids.Node) bool {
	if wa, wb := h.witness(a), h.witness(b); wa != wb {
		return wb
	}
	return a < b
}
