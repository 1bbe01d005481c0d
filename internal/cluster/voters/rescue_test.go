package voters

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestRescue(t *testing.T) {
	three, five := []ids.Node{1, 2, 3}, []ids.Node{1, 2, 3, 4, 5}
	replica := func(n ids.Node, voters []ids.Node, commit, last uint64, terms ...Run) Replica {
		if terms == nil {
			terms = []Run{{1, 1}}
		}
		return Replica{Node: n, Voters: voters, Commit: commit, Last: last, Terms: terms, Term: terms[len(terms)-1].Term}
	}
	with := func(r Replica, f func(*Replica)) Replica { f(&r); return r }
	witness, leads := func(r *Replica) { r.Witness = true }, func(r *Replica) { r.Leads = true }
	for _, c := range []struct {
		name   string
		all    []Replica
		want   Verdict
		voters []ids.Node // the first one's log wins
	}{
		{"one of three", []Replica{replica(2, three, 8, 9)}, Stuck, []ids.Node{2}},
		{"the longer log", []Replica{replica(1, five, 8, 9), replica(4, five, 8, 12)}, Stuck, []ids.Node{4}},
		{"the later term", []Replica{replica(1, five, 5, 20), replica(4, five, 5, 7, Run{1, 1}, Run{6, 2})}, Stuck, []ids.Node{4}},
		{"a learner is ahead", []Replica{replica(1, three, 8, 9), replica(4, three, 11, 11)}, Stuck, []ids.Node{4}},
		{"equal logs", []Replica{replica(5, five, 8, 9), replica(2, five, 9, 9)}, Stuck, []ids.Node{2}},
		{"a later term that lacks a committed entry", []Replica{replica(1, five, 6, 6, Run{1, 1}, Run{6, 2}), replica(2, five, 5, 6, Run{1, 1}, Run{6, 3})}, Stuck, []ids.Node{1}},
		{"an empty replica", []Replica{{Node: 1}, replica(4, three, 3, 3)}, Stuck, []ids.Node{4}},
		{"an empty replica completes the majority", []Replica{{Node: 1, Abstains: true}, replica(2, three, 3, 3)}, Stuck, []ids.Node{2}},
		{"a majority of the new voters only", []Replica{with(replica(1, []ids.Node{1}, 9, 9), func(r *Replica) { r.Outgoing = three })}, Stuck, []ids.Node{1}},
		{"a witness with an equal log", []Replica{with(replica(1, five, 9, 9), witness), replica(2, five, 9, 9)}, Stuck, []ids.Node{2}},
		{"a witness is ahead", []Replica{replica(1, three, 8, 9), with(replica(4, three, 12, 12, Run{9, 1}), witness)}, Stuck, []ids.Node{4, 1}},
		{"a witness is too far ahead", []Replica{replica(1, three, 8, 9), with(replica(4, three, 12, 12, Run{10, 1}), witness)}, Stranded, nil},
		{"only a witness", []Replica{{Node: 1}, with(replica(4, three, 12, 12), witness)}, Gone, nil},
		{"nothing", []Replica{{Node: 1}}, Gone, nil},
		{"a majority survives", []Replica{replica(1, three, 8, 9), replica(2, three, 8, 8)}, Settling, nil},
		{"it has a leader", []Replica{with(replica(1, three, 8, 9), leads), replica(2, three, 8, 8)}, Serving, nil},
		{"a leader without a majority", []Replica{with(replica(1, five, 8, 9), leads), replica(2, five, 8, 8)}, Settling, nil},
		{"entries are being applied", []Replica{with(replica(1, three, 8, 9), func(r *Replica) { r.Busy = true })}, Settling, nil},
		{"forced already", []Replica{replica(1, five, 8, 9), replica(2, []ids.Node{2}, 11, 11, Run{1, 1}, Run{10, 1 + termLeap})}, Settling, nil},
	} {
		v, f := Rescue(c.all)
		if v != c.want || !slices.Equal(f.Voters, c.voters) || v == Stuck && f.Node != c.voters[0] {
			t.Errorf("%s: verdict %d, %+v; want %d with voters %v", c.name, v, f, c.want, c.voters)
		}
		if v == Stuck && slices.ContainsFunc(c.all, func(r Replica) bool { return r.Term >= f.Term }) {
			t.Errorf("%s: term %d is not new", c.name, f.Term)
		}
		other := slices.Clone(c.all)
		rand.New(rand.NewPCG(1, 1)).Shuffle(len(other), func(i, j int) { other[i], other[j] = other[j], other[i] })
		for range 2 {
			slices.Reverse(other)
			if w, g := Rescue(other); w != v || !reflect.DeepEqual(f, g) {
				t.Errorf("%s: the order matters: %+v, then %+v", c.name, f, g)
			}
		}
	}
}
