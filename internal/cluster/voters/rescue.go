package voters

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// termLeap is how far the term of a forced change exceeds the survivors' terms. The lost nodes
// may have held elections that no survivor has seen, and no term may have two leaders.
const termLeap = 1 << 16

// Replica is a survivor's replica of one group.
type Replica struct {
	Node     ids.Node   `cbor:"1,keyasint"`
	Witness  bool       `cbor:"2,keyasint,omitempty"` // it has the log but no state
	Leads    bool       `cbor:"3,keyasint,omitempty"`
	Busy     bool       `cbor:"4,keyasint,omitempty"` // it is applying entries or a snapshot, so Voters may be out of date
	Term     uint64     `cbor:"5,keyasint"`
	Commit   uint64     `cbor:"6,keyasint"`
	Last     uint64     `cbor:"7,keyasint"` // index of the last entry; 0: the replica is empty
	Terms    []Run      `cbor:"8,keyasint"` // of the log, from its truncation point on
	Voters   []ids.Node `cbor:"9,keyasint,omitempty"`
	Outgoing []ids.Node `cbor:"10,keyasint,omitempty"` // the earlier voters, during a change
	Abstains bool       `cbor:"11,keyasint,omitempty"` // it does not vote until it has caught up
}

// Run says that the entries from First up to the next run have this term.
type Run struct {
	First uint64 `cbor:"1,keyasint"`
	Term  uint64 `cbor:"2,keyasint"`
}

// termAt returns the term of an entry, or 0 if the log does not have it.
func (r Replica) termAt(index uint64) (term uint64) {
	for _, x := range r.Terms {
		if x.First <= index && index <= r.Last {
			term = x.Term
		}
	}
	return term
}

// LastTerm returns the term of the last entry.
func (r Replica) LastTerm() uint64 { return r.termAt(r.Last) }

// compareLogs is raft's order of logs: the more recent one is greater.
func compareLogs(a, b Replica) int {
	return cmp.Or(cmp.Compare(a.LastTerm(), b.LastTerm()), cmp.Compare(a.Last, b.Last))
}

// contains reports whether r has everything that o knows to be committed.
func (r Replica) contains(o Replica) bool {
	return r.Commit >= o.Commit || r.termAt(o.Commit) == o.termAt(o.Commit)
}

// feeds reports whether r can bring o up to date from its log alone.
func (r Replica) feeds(o Replica) bool {
	if len(r.Terms) == 0 {
		return false
	}
	base := r.Terms[0]
	return o.Commit >= base.First || o.termAt(base.First) == base.Term
}

// hasMajority reports whether the replicas that pass ok are a majority of r's voters.
func (r Replica) hasMajority(all []Replica, ok func(Replica) bool) bool {
	majority := func(voters []ids.Node) bool {
		n := 0
		for _, o := range all {
			if slices.Contains(voters, o.Node) && ok(o) {
				n++
			}
		}
		return 2*n > len(voters)
	}
	return majority(r.Voters) && (len(r.Outgoing) == 0 || majority(r.Outgoing))
}

// Verdict says what a group needs after nodes were lost.
type Verdict uint8

// The verdicts.
const (
	Serving  Verdict = iota // a survivor with the state leads, and the survivors are its majority
	Settling                // the survivors can elect a leader, or a replica is still changing: ask again
	Stuck                   // only a forced change of voters helps
	Stranded                // a witness is ahead of all full replicas, and its log does not reach back to them
	Gone                    // no survivor has the group's state
)

// Force is a change of voters without a majority.
type Force struct {
	Node   ids.Node   `cbor:"1,keyasint"` // whose log becomes the group's history
	Last   uint64     `cbor:"2,keyasint"` // where that log ends
	Term   uint64     `cbor:"3,keyasint"` // of the change
	Voters []ids.Node `cbor:"4,keyasint"`
}

// Rescue judges a group by the replicas of all survivors, and returns the change to force if it
// is Stuck. The most recent log wins among those that have everything that any survivor knows to
// be committed.
//
// A group is Stuck only if no survivor leads or can be elected. Its logs cannot change then, so
// every caller chooses the same replica, and a recovery can be repeated on any survivor.
func Rescue(all []Replica) (Verdict, Force) {
	var term uint64
	settling := false
	for _, r := range all {
		if r.Leads && !r.Witness && r.hasMajority(all, func(Replica) bool { return true }) {
			return Serving, Force{}
		}
		votes := slices.Contains(r.Voters, r.Node) || slices.Contains(r.Outgoing, r.Node)
		electable := votes && r.hasMajority(all, func(o Replica) bool { return !o.Abstains && compareLogs(o, r) <= 0 })
		settling = settling || r.Leads || r.Busy || electable
		term = max(term, r.Term)
	}
	if settling {
		return Settling, Force{}
	}
	ranked := slices.DeleteFunc(slices.Clone(all), func(r Replica) bool { return r.Last == 0 })
	slices.SortFunc(ranked, func(a, b Replica) int {
		switch c := compareLogs(b, a); {
		case c != 0:
			return c
		case a.Witness == b.Witness:
			return cmp.Compare(a.Node, b.Node)
		case a.Witness:
			return 1
		}
		return -1
	})
	if !slices.ContainsFunc(ranked, func(r Replica) bool { return !r.Witness }) {
		return Gone, Force{}
	}
	for _, r := range ranked {
		if slices.ContainsFunc(ranked, func(o Replica) bool { return !r.contains(o) }) {
			continue
		}
		f := Force{Node: r.Node, Last: r.Last, Term: term + termLeap, Voters: []ids.Node{r.Node}}
		if !r.Witness {
			return Stuck, f
		}
		// A witness cannot serve: it is elected with a full replica, sends it the rest, and hands over.
		for _, o := range ranked {
			if !o.Witness && r.feeds(o) {
				f.Voters = append(f.Voters, o.Node)
				return Stuck, f
			}
		}
	}
	return Stranded, Force{}
}
