package linear

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/test/harness"
)

const (
	// linShort exceeds the 20 s that an operation waits without patience.
	linShort = 22 * time.Second
	// linLabPatience leaves a busy machine time to elect a leader after linShort.
	linLabPatience = 35 * time.Second
	linLong        = linLabPatience + 7*time.Second

	linNoQuorum = "loss of quorum"
)

var linCuts = []recFault{
	{name: "cut within the patience", few: 1, lasts: linShort, begin: (*recStorm).cut, end: (*recStorm).heal},
	{name: "cut beyond the patience", few: 1, lasts: linLong, begin: (*recStorm).cut, end: (*recStorm).heal},
}

// loseQuorum separates all storage nodes from each other, and returns when they work again.
func (s *recStorm) loseQuorum(length time.Duration) recStruck {
	s.t.Helper()
	s.calm()
	from := harness.MonotonicNow()
	for _, n := range s.others(s.clients)[1:] {
		s.cut([]string{n})
	}
	at := harness.MonotonicNow() + int64(server.Term) // until then, leases let a node answer from its cache
	time.Sleep(length)                                // the length of the fault
	if slices.ContainsFunc(s.nodes, func(n string) bool { return s.rec.answers(n, at) }) {
		s.t.Error("a node answered without a quorum")
	}
	s.heal(nil)
	s.calm()
	f := recStruck{linNoQuorum, from, harness.MonotonicNow()}
	s.t.Logf("%6.1f s: %s for %v; all answered after %.1f s", float64(from-s.rec.from)/1e9, f.name, length, float64(f.to-from)/1e9)
	return f
}

// blowWithOutages adds outages on both sides of the patience to blow, and returns the history. The short loss of quorum
// comes first, so that no other fault can cause its errors. The long one comes last, because it excuses all nodes.
func (s *recStorm) blowWithOutages(faults []recFault, run recRun) *linHistory {
	s.t.Helper()
	s.c.Must("n1", "UNUM patience "+linLabPatience.String())
	short := s.loseQuorum(linShort)
	s.blow(faults, run)
	s.blow(linCuts, recRun{each: 1, limit: run.limit})
	long := s.loseQuorum(linLong)
	for _, n := range s.nodes {
		s.rec.struck[n] = append(s.rec.struck[n], long)
	}
	h := s.files()
	for _, op := range h.failures(short) {
		s.t.Errorf("%s: a loss of quorum within the patience failed %+v", h.node(&op), op)
	}
	if len(h.failures(long)) == 0 {
		s.t.Error("a loss of quorum beyond the patience failed no operation")
	}
	return h
}

// failures returns the operations that returned an error during a fault.
func (h *linHistory) failures(f recStruck) []linOp {
	return slices.DeleteFunc(slices.Clone(h.ops), func(op linOp) bool { return op.ended() || op.Return < f.from || op.Return > f.to })
}
