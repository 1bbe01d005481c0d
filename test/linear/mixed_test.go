package linear

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// mixedCluster has two server nodes of one version, which leads whenever a fault begins, and one of the other version.
type mixedCluster struct {
	*harness.Cluster
	binaries map[string]string // by server node
	odd      string            // the node with the other version
}

// TestLinearizableWithMixedVersions is TestLinearizable and TestRecordLinearizable in a cluster whose upgrade from the latest
// release is under way, once with each version as the leader. The client node stays on the release.
func TestLinearizableWithMixedVersions(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old := harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	for _, version := range []struct {
		name     string
		upgraded []string
		odd      string
	}{{"release leads", []string{"n3"}, "n3"}, {"this version leads", []string{"n2", "n3"}, "n1"}} {
		t.Run(version.name, func(t *testing.T) {
			m := mixedCluster{harness.UpRelease(t, old, 3, "--clients", "1"), map[string]string{"n1": old, "n2": old, "n3": old}, version.odd}
			m.Lab("login")
			for _, n := range version.upgraded {
				m.binaries[n] = m.Bin
				m.Replace(n, m.Bin)
			}
			m.Step("files", m.checkFiles)
			m.Step("records", m.checkRecords)
		})
	}
}

func (m mixedCluster) checkFiles(c *harness.Cluster) {
	const client = "n4"
	t, run := c.T, linRun(c.T)
	c.Must("n1", "mkdir -m 777 /unum/linear && sync /unum/linear")
	s := newStorm(t, c, append(slices.Clone(harness.ThreeNodes), client), testenv.Seed(t), run.longest, func(r *recRecorder, node string) *recProcess { return startLinear(c, r, node) })
	s.clients = []string{client}
	m.blow(s, linFaults, run)
	h := s.files()
	s.complainOfFiles(h)
	if all, overlapping := h.judge(t); all < run.ops || overlapping*5 < all {
		t.Errorf("%d operations, of which %d overlapped with those of other mounts", all, overlapping)
	}
}

func (m mixedCluster) checkRecords(c *harness.Cluster) {
	t, run := c.T, linRun(c.T)
	s := newStorm(t, c, harness.ThreeNodes, testenv.Seed(t), run.longest, func(r *recRecorder, node string) *recProcess {
		return r.start(c, node, "record", "-keys", "run", "-from", fmt.Sprint(r.from))
	})
	m.blow(s, slices.DeleteFunc(slices.Clone(recFaults), func(f recFault) bool { return f.few > 1 }), run)
	s.end()
	h := s.rec.history()
	s.rec.complain(h)
	h = append(h, recReadAll(t, c, s.nodes, h)...)
	if all, overlapping := h.judge(t); all < run.ops || overlapping*5 < all {
		t.Errorf("%d operations, of which %d overlapped on a key", all, overlapping)
	}
	recAgree(t, c, s.nodes)
}

// blow strikes with the faults, each under a leader of the wanted version. One more fault cuts off the follower of that
// version, so that the leader can commit only with the other version.
func (m mixedCluster) blow(s *recStorm, faults []recFault, run recRun) {
	s.t.Helper()
	depose := &recFault{name: "cut of a leader of the other version", few: 1, leader: 1, begin: (*recStorm).cut, end: (*recStorm).heal}
	var leader string
	s.awaitLeader = func() (_ string, term uint64) {
		for attempts := 0; ; attempts++ {
			if leader, term = s.calm(); leader != m.odd {
				m.In(s.t).AwaitVersion(leader, m.binaries[leader])
				return leader, term
			}
			if attempts == 5 {
				s.t.Fatalf("%s keeps leading", m.odd)
			}
			s.strike(depose, leader, term)
		}
	}
	sameVersion := func() string {
		return slices.DeleteFunc(slices.Clone(harness.ThreeNodes), func(n string) bool { return n == leader || n == m.odd })[0]
	}
	s.blow(append(slices.Clone(faults), recFault{name: "cut of the follower of the leader's version", lasts: 5 * time.Second, victim: sameVersion,
		begin: (*recStorm).cut, end: (*recStorm).heal}), run)
	for n, binary := range m.binaries { // power losses have not changed the versions
		m.In(s.t).AwaitVersion(n, binary)
	}
}
