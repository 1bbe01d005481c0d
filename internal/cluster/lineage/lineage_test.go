package lineage

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// machine is a node with a record, all of whose marks are durable.
type machine struct {
	id ids.Node
	Record
}

var (
	voters = []ids.Node{1, 2, 3}
	random uint64
)

// boot returns a machine that has started from a copy of m's disk.
func (m machine) boot() *machine {
	m.Record = m.Clone()
	random++
	m.Own.Begin(random)
	return &m
}

func (m *machine) greeting(peer *machine) Greeting {
	return Greeting{m.Peers[peer.id].Mark, Status{Mark: m.Own.Last(), Outdated: m.Outdated(peer.id, peer.Peers[m.id].Mark, voters)}}
}

// expect lets a and b meet while no incumbent answers, and checks a's verdict and the one that follows from it for b.
func expect(t *testing.T, a, b *machine, want Verdict) {
	t.Helper()
	fromA, fromB := a.greeting(b), b.greeting(a)
	mirror := map[Verdict]Verdict{Admit: Admit, PeerOutdated: SelfOutdated}
	if got, other := a.Meet(b.id, fromA, fromB, true), b.Meet(a.id, fromB, fromA, true); got != want || other != mirror[want] {
		t.Fatalf("verdicts %d and %d, want %d and %d", got, other, want, mirror[want])
	}
}

func acquainted(t *testing.T) (n1, n2, n3 *machine) {
	n1, n2, n3 = machine{id: 1}.boot(), machine{id: 2}.boot(), machine{id: 3}.boot()
	expect(t, n1, n2, Admit)
	expect(t, n1, n3, Admit)
	expect(t, n2, n3, Admit)
	return n1, n2, n3
}

func TestOriginalIsAlwaysAdmitted(t *testing.T) {
	for _, restarts := range []int{0, 1, maxStarts - 1, maxStarts, 3 * maxStarts} {
		n1, n2, _ := acquainted(t)
		for range restarts {
			n2.Own.Step()
			n2 = n2.boot()
		}
		if expect(t, n1, n2, Admit); len(n2.Own) > maxStarts {
			t.Errorf("the lineage has %d starts", len(n2.Own))
		}
	}
}

func TestCopyIsRefusedOnceTheOriginalHasMovedOn(t *testing.T) {
	for name, moveOn := range map[string]func(*machine) *machine{
		"a step":    func(m *machine) *machine { m.Own.Step(); return m },
		"a restart": (*machine).boot,
	} {
		t.Run(name, func(t *testing.T) {
			n1, n2, _ := acquainted(t)
			clone := n2.boot()
			n2 = moveOn(n2)
			expect(t, n1, n2, Admit)
			for range 2 * maxStarts { // a crash loop does not wear the evidence out
				expect(t, n1, clone, PeerOutdated)
				clone = clone.boot()
			}
			expect(t, n1.boot(), n2.boot(), Admit)
		})
	}
}

// A machine that resumes from a snapshot of its memory keeps its start, and its steps can overtake the lost ones.
func TestResumedCopyStaysRefused(t *testing.T) {
	n1, n2, _ := acquainted(t)
	resumed := &machine{2, n2.Clone()}
	n2.Own.Step()
	expect(t, n1, n2, Admit)
	for range 3 {
		expect(t, n1, resumed, PeerOutdated)
		resumed.Own.Step()
	}
}

func TestNewStartNeedsProbe(t *testing.T) {
	n1, n2, _ := acquainted(t)
	next := n2.boot()
	ours, theirs := n1.greeting(next), next.greeting(n1)
	if v := n1.Meet(2, ours, theirs, false); v != Probe || n1.Peers[2].Mark != n2.Own.Last() {
		t.Fatalf("verdict %d, remembered %+v", v, n1.Peers[2])
	}
	n2.Own.Step()
	n1.Hear(2, Status{Mark: n2.Own.Last()})
	if v := n1.Meet(2, ours, theirs, true); v != Retry {
		t.Errorf("verdict %d for an answer about an earlier mark", v)
	}
}

func TestPeerWithoutStartIsNotAdmitted(t *testing.T) {
	n1, n2, _ := acquainted(t)
	ours, theirs := n1.greeting(n2), n2.greeting(n1)
	theirs.Status.Mark = Mark{}
	for _, probed := range []bool{false, true} {
		if v := n1.Meet(2, ours, theirs, probed); v != Retry || n1.Peers[2].Mark != n2.Own.Last() {
			t.Errorf("verdict %d, remembered %+v", v, n1.Peers[2])
		}
	}
}

func TestMajorityOfRefusalsWarnsOtherPeers(t *testing.T) {
	n1, n2, n3 := acquainted(t)
	clone, newcomer := n2.boot(), machine{id: 4}.boot()
	n2.Own.Step()
	expect(t, n1, n2, Admit)
	expect(t, n3, n2, Admit)
	expect(t, n1, clone, PeerOutdated)
	expect(t, machine{id: 5}.boot(), clone, Admit) // one refusal may be that of a node which alone was not restored
	expect(t, n3, clone, PeerOutdated)
	expect(t, newcomer, clone, PeerOutdated)

	n1.Peers, n3.Peers = nil, nil // unum up --restored
	expect(t, n1, clone, PeerOutdated)
	expect(t, n1, clone, Admit)
	expect(t, n3, clone, Admit)
}

// Copies of a whole cluster remember each other, and must not convince the originals that those are outdated.
func TestRefusalsOfCopiesDoNotCount(t *testing.T) {
	n1, n2, n3 := acquainted(t)
	c1, c2, c3 := n1.boot(), n2.boot(), n3.boot()
	for _, copy := range []*machine{c2, c3} {
		expect(t, c1, copy, Admit)
	}
	for _, n := range []*machine{n2, n3} {
		n.Own.Step()
		expect(t, n1, n, Admit)
	}
	for _, copy := range []*machine{c2, c3} {
		if v := n1.Meet(copy.id, n1.greeting(copy), copy.greeting(n1), true); v != PeerOutdated {
			t.Errorf("verdict %d", v)
		}
	}
	expect(t, n1, n2, Admit)
}
