package voters

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestPlace(t *testing.T) {
	for _, c := range []struct {
		members    string
		like, want []ids.Node
	}{
		{"1", list(1), list(1)},
		{"1 2 3 4", list(2, 3, 4), list(1, 2, 3)},
		{"1 2 3w 4w", list(1, 2, 4), list(1, 2, 4)},
		{"1 2w", list(1), list(1)},
		{"1 2- 3 4", list(1, 2, 3), list(1, 3, 4)},
		{"1 2 3!", list(1, 2, 3), list(1, 2, 3)},
		{"1 2 3! 4w", list(1, 2, 3), list(1, 2, 4)},
		{"1 2- 3-", list(1), list(1)}, // the others have never voted
		{"1 2 3 4 5-", list(1, 2, 3), list(1, 2, 3)},
		{"1L 2 3 4 5 6", list(1, 2, 3, 4, 5), list(2, 3, 4, 5, 6)},
	} {
		if got := Place(parse(c.members), nil, c.like); !slices.Equal(got, c.want) {
			t.Errorf("%s, like %v: %v, want %v", c.members, c.like, got, c.want)
		}
	}
}

func TestLoadStandsForOtherVolumes(t *testing.T) {
	members := parse("1 2 3 4")
	members[0].Load = 2
	if got := Place(members, nil, list(1, 2, 3)); !slices.Equal(got, list(2, 3, 4)) {
		t.Errorf("a new volume gets %v", got)
	}
	if got := Plan(members, []Volume{{ID: 1, Voters: list(1, 2, 3)}}, list(1, 2, 3)); !reflect.DeepEqual(got, []Move{{1, list(2, 3, 4)}}) {
		t.Errorf("the moves are %v", got)
	}
}

func TestRootVolumeMovesLast(t *testing.T) {
	members := parse("1 2 3 4")
	if got := Plan(members, []Volume{{}}, list(2, 3, 4)); !reflect.DeepEqual(got, []Move{{0, list(2, 3, 4)}}) {
		t.Errorf("its first placement is %v, not with its voters", got)
	}
	if got := Plan(members, []Volume{{Voters: list(1, 2, 3)}, {ID: 1, Voters: list(1, 2, 3)}}, list(1, 2, 3)); len(got) != 1 || got[0].Volume != 1 {
		t.Errorf("the moves are %v", got)
	}
}

func TestPlan(t *testing.T) {
	for _, c := range []struct {
		name, members        string
		voters, target, want []ids.Node
	}{
		{"a reboot", "1 2 3- 4", list(1, 2, 3), nil, nil},
		{"a missed voter", "1 2 3! 4", list(1, 2, 3), nil, list(1, 2, 4)},
		{"no replacement", "1 2 3!", list(1, 2, 3), nil, nil},
		{"a witness stands in", "1 2 3! 4w", list(1, 2, 3), nil, list(1, 2, 4)},
		{"and gives way", "1 2 3 4w", list(1, 2, 4), nil, list(1, 2, 3)},
		{"no majority", "1 2! 3! 4", list(1, 2, 3), nil, nil},
		{"after a recovery", "1 4 5", list(1, 2, 3), nil, list(1, 4, 5)},
		{"all replicas are lost", "4 5 6", list(1, 2, 3), nil, nil},
		{"recovered from an incoming replica", "4 5 6", list(1, 2, 3), list(1, 2, 4), list(4, 5, 6)},
		{"the receiver is missed", "1 2 3 4!", list(1, 2, 3), list(1, 2, 4), list(1, 2, 3)},
		{"a fifth node", "1 2 3 4 5", list(1, 2, 3), nil, list(1, 2, 3, 4, 5)},
		{"a fifth node is down", "1 2 3 4 5-", list(1, 2, 3), nil, nil},
		{"one of five leaves", "1L 2 3 4- 5", list(1, 2, 3, 4, 5), nil, list(2, 3, 5)},
		{"a volume of a release", "1 2 3 4", nil, nil, list(1, 2, 3)},
	} {
		var got []ids.Node
		for _, m := range Plan(parse(c.members), []Volume{{ID: 1, Voters: c.voters, Target: c.target}}, list(1)) {
			got = m.Target
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

type fataler interface{ Fatalf(string, ...any) }

// world finishes some of the planned moves at a time.
type world struct {
	members []Member
	volumes []Volume // with IDs from 0
	copied  int      // replicas
}

func (w *world) add(domain string) {
	w.members = append(w.members, Member{ID: ids.Node(len(w.members) + 1), Alive: true, Domain: domain})
}

// converge plans until no move is left.
func (w *world) converge(t fataler, finishes func() bool) {
	for round, moving := 0, true; moving; round++ {
		if round > 10*len(w.volumes)+100 {
			t.Fatalf("the moves do not end: %+v", w)
		}
		for _, m := range Plan(w.members, w.volumes, list(1)) {
			w.volumes[m.Volume].Target = m.Target
		}
		incoming := map[ids.Node]int{}
		moving = false
		for i := range w.volumes {
			v := &w.volumes[i]
			if v.Target == nil {
				continue
			}
			done := finishes() || !moving
			for _, n := range v.Target {
				if len(v.Voters) > 0 && !slices.Contains(v.Voters, n) {
					if incoming[n]++; incoming[n] > RepairsPerNode {
						t.Fatalf("%v receives %d replicas at a time", n, incoming[n])
					}
					w.copied += rank(done)
				}
			}
			if moving = true; done {
				v.Voters, v.Target = v.Target, nil
			}
		}
	}
}

// check verifies a finished placement, and returns the difference between the most and the least loaded node.
func (w *world) check(t fataler) int {
	loads, domains := map[ids.Node]int{}, map[string][]ids.Node{}
	domain := func(n ids.Node) string {
		if d := w.members[n-1].Domain; d != "" {
			return d
		}
		return n.String()
	}
	for _, m := range w.members {
		if !m.Leaving {
			loads[m.ID], domains[domain(m.ID)] = 0, append(domains[domain(m.ID)], m.ID)
		}
	}
	for _, v := range w.volumes {
		in, most := map[string]int{}, 0
		for _, n := range v.Voters {
			if _, stays := loads[n]; !stays {
				t.Fatalf("volume %d stays on %v", v.ID, n)
			}
			loads[n]++
			in[domain(n)]++
			most = max(most, in[domain(n)])
		}
		if len(slices.Compact(sorted(v.Voters))) != Seats(len(loads), false) {
			t.Fatalf("volume %d is on %v, of %d nodes", v.ID, v.Voters, len(loads))
		}
		for d, nodes := range domains {
			if in[d] < len(nodes) && in[d]+2 <= most {
				t.Fatalf("volume %d is on %v, although domain %s has a spare node", v.ID, v.Voters, d)
			}
		}
	}
	all := slices.Collect(maps.Values(loads))
	return slices.Max(all) - slices.Min(all)
}

func TestPlanConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, domains := &world{}, rapid.IntRange(0, 6).Draw(t, "domains")
		add := func() {
			if domains == 0 {
				w.add("")
			} else {
				w.add(fmt.Sprint(rapid.IntRange(1, domains).Draw(t, "domain")))
			}
		}
		for range rapid.IntRange(1, 8).Draw(t, "nodes") {
			add()
		}
		for i := range rapid.IntRange(1, 50).Draw(t, "volumes") {
			w.volumes = append(w.volumes, Volume{ID: ids.Volume(i), Voters: Place(w.members, w.volumes, list(1))})
		}
		for range 4 {
			if n := rapid.IntRange(0, 2*len(w.members)).Draw(t, "leaves"); n > 0 && n < len(w.members) {
				w.members[n].Leaving = true
			} else {
				add()
			}
			reversed := slices.Clone(w.members)
			slices.Reverse(reversed)
			if a, b := Plan(w.members, w.volumes, nil), Plan(reversed, w.volumes, nil); !reflect.DeepEqual(a, b) {
				t.Fatalf("the order of the members matters: %v, %v", a, b)
			}
			every, n := rapid.IntRange(1, 4).Draw(t, "pace"), 0
			w.converge(t, func() bool { n++; return n%every == 0 })
			if spread := w.check(t); domains == 0 && spread > 1 {
				t.Fatalf("the loads differ by %d: %+v", spread, w)
			}
		}
	})
}

// The moves also end while members are down.
func TestPlanRestsDuringOutages(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &world{}
		add := func() { w.add(rapid.SampledFrom([]string{"", "", "a", "b"}).Draw(t, "domain")) }
		for range rapid.IntRange(1, 6).Draw(t, "nodes") {
			add()
		}
		for i := range rapid.IntRange(1, 8).Draw(t, "volumes") {
			w.volumes = append(w.volumes, Volume{ID: ids.Volume(i), Voters: Place(w.members, w.volumes, list(1))})
		}
		for range 4 {
			for range rapid.IntRange(0, 2).Draw(t, "joins") {
				add()
				w.members[len(w.members)-1].Witness = rapid.IntRange(0, 4).Draw(t, "witness") == 4
			}
			for i := range w.members {
				m, state := &w.members[i], rapid.IntRange(0, 7).Draw(t, "state")
				m.Alive, m.Missed, m.Leaving = state < 5 || state == 7, state == 6, state == 7
			}
			every, n := rapid.IntRange(1, 4).Draw(t, "pace"), 0
			w.converge(t, func() bool { n++; return n%every == 0 })
		}
	})
}

// A change of one node moves little more than that node's share.
func TestPlanAtScale(t *testing.T) {
	const nodes, volumes, share = 1000, 10_000, 50
	w := &world{}
	for i := range nodes {
		w.add(fmt.Sprint("rack", i%40))
	}
	for i := range volumes {
		v := Volume{ID: ids.Volume(i)}
		for j := range 5 {
			v.Voters = append(v.Voters, ids.Node((i+j*(1+i/nodes*4%7))%nodes+1))
		}
		slices.Sort(v.Voters)
		w.volumes = append(w.volumes, v)
	}
	for _, change := range []func(){func() { w.add("rack7") }, func() { w.members[500].Leaving = true }} {
		change()
		w.copied = 0
		w.converge(t, func() bool { return true })
		if spread := w.check(t); spread > 1 || w.copied < share-1 || w.copied > share*11/10 {
			t.Errorf("%d replicas moved, and the loads differ by %d", w.copied, spread)
		}
	}
}

// Next reaches any target without a step that loses the majority.
func TestNextReachesTheTarget(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string) []ids.Node {
			n := rapid.SampledFrom([]int{1, 2, 3, 5}).Draw(t, name+" count")
			return sorted(rapid.Permutation(list(1, 2, 3, 4, 5, 6, 7, 8)).Draw(t, name)[:n])
		}
		g := Group{Voters: draw("voters"), Target: draw("target")}
		g.Leader = g.Voters[0]
		least, members := min(len(g.Voters), len(g.Target)), parse("1~ 2~ 3~ 4~ 5~ 6~ 7~ 8~")
		for i := range members {
			members[i].Leaving = !slices.Contains(g.Target, members[i].ID)
		}
		without := func(list []ids.Node, out ...[]ids.Node) []ids.Node {
			return slices.DeleteFunc(slices.Clone(list), func(n ids.Node) bool { return slices.Contains(slices.Concat(out...), n) })
		}
		for i := range 60 {
			if m := &members[rapid.IntRange(0, 7).Draw(t, "catches up")]; slices.Contains(g.Learners, m.ID) {
				m.CaughtUp = true
			}
			for _, n := range g.Learners {
				members[n-1].CaughtUp = members[n-1].CaughtUp || i > 30
			}
			switch s := Next(g, members); s.Kind {
			case AddLearner:
				g.Learners = append(g.Learners, s.Add...)
			case Transfer:
				g.Leader = s.Add[0]
			case Reseat, Drop:
				g.Voters = sorted(append(without(g.Voters, s.Demote, s.Drop), s.Add...))
				g.Learners = append(without(g.Learners, s.Add, s.Drop), s.Demote...)
			}
			if len(g.Voters) < least || len(g.Voters) == 4 || !slices.Contains(g.Voters, g.Leader) {
				t.Fatalf("%+v", g)
			}
		}
		if !slices.Equal(g.Voters, g.Target) || len(g.Learners) > 0 {
			t.Fatalf("%+v", g)
		}
	})
}

func BenchmarkPlan(b *testing.B) {
	w := &world{}
	for i := range 1000 {
		w.add(fmt.Sprint("rack", i%3))
	}
	for i := range 10_000 {
		w.volumes = append(w.volumes, Volume{ID: ids.Volume(i)})
	}
	w.converge(b, func() bool { return true })
	for b.Loop() {
		Plan(w.members, w.volumes, nil)
	}
}
