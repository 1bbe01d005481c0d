package linear

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// recRun is how much is asked of a run.
type recRun struct {
	length  time.Duration // of the faults, at least
	limit   time.Duration // and at most
	ops     int
	each    int           // effective faults of each kind
	longest time.Duration // pause
}

// TestRecordLinearizable records what clients on five nodes see of a few keys of
// the record while nodes lose power, are cut off, hear nobody or are not heard,
// are stopped, and lose their daemons: it is what one copy would have given, and
// afterwards all five agree byte for byte.
func TestRecordLinearizable(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	run := recRun{length: 30 * time.Second, limit: 6 * time.Minute, ops: 2000, each: 1, longest: 6 * time.Second}
	if testenv.Runs(testenv.Torture) {
		run = recRun{length: 10 * time.Minute, limit: 40 * time.Minute, ops: 50_000, each: 10, longest: 30 * time.Second}
	}
	n := testenv.Seed(t)
	nodes := []string{"n1", "n2", "n3", "n4", "n5"}
	c := harness.Up(t, len(nodes))
	recStaleIsSeen(t, c, nodes)

	s := newStorm(t, c, nodes, n, run.longest, func(r *recRecorder, node string) *recProcess {
		return r.start(c, node, "record", "-keys", "run", "-from", fmt.Sprint(r.from))
	})
	s.blow(recFaults, run)
	s.end()
	h := s.rec.history()
	s.rec.complain(h)
	h = append(h, recReadAll(t, c, nodes, h)...)

	all, overlapping := h.judge(t)
	if all < run.ops {
		t.Errorf("%d operations, at least %d are wanted", all, run.ops)
	}
	if overlapping*5 < all {
		t.Errorf("%d of %d operations overlapped on a key: less than a fifth", overlapping, all)
	}
	recAgree(t, c, nodes)
}

// recStaleIsSeen is the control: clients of a node that is cut off, who take what
// the node knows for what there is, give a history that is refused.
func recStaleIsSeen(t *testing.T, c *harness.Cluster, nodes []string) {
	t.Helper()
	rec := newRecorder(t)
	var ps []*recProcess
	for _, n := range nodes {
		ps = append(ps, rec.start(c, n, "record", "-keys", "control", "-from", fmt.Sprint(rec.from), "-stale"))
	}
	all := func(after int64) func() bool {
		return func() bool {
			return !slices.ContainsFunc(nodes, func(n string) bool { return !rec.answers(n, after) })
		}
	}
	harness.Until(t, "all nodes answer", recMends, all(rec.from))
	c.Lab("cut", nodes[0])
	// Into the next epoch of keys, of which the node can know nothing.
	cut := harness.MonotonicNow()
	harness.Until(t, "all nodes answer, each for itself", recMends, all(cut+int64(recEpoch)))
	c.Lab("heal")
	for _, p := range ps {
		if err := p.stop(); err != nil {
			t.Error(err)
		}
	}
	h := rec.history()
	illegal, unknown := h.check()
	bad := h.revisions()
	t.Logf("control: %d operations, reads of what a node knows, one node cut off: illegal %v, no verdict on %v, %d times the record went back", len(h), illegal, unknown, len(bad))
	if len(illegal) == 0 {
		t.Error("the check accepts stale reads")
	}
}

// recReadAll reads all keys of a history on all nodes: nothing acknowledged is
// missing.
func recReadAll(t *testing.T, c *harness.Cluster, nodes []string, h recHistory) recHistory {
	t.Helper()
	var keys []string
	for i := range h {
		keys = append(keys, h[i].Key)
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)
	list, err := json.Marshal(keys)
	if err != nil {
		t.Fatal(err)
	}
	rec := newRecorder(t)
	rec.before = 1 << 20 // clients that were not there before
	var wg sync.WaitGroup
	for _, n := range nodes {
		p := rec.start(c, n, "record-read")
		wg.Go(func() {
			if _, err := p.in.Write(list); err != nil {
				t.Errorf("%s: %v", n, err)
			}
			p.in.Close()
			<-p.end
			if p.fault != nil {
				t.Error(p.fault)
			}
		})
	}
	wg.Wait()
	return rec.history()
}

// recAgree waits until all nodes have applied the same, and compares what that
// made of their replicas, byte for byte.
func recAgree(t *testing.T, c *harness.Cluster, nodes []string) {
	t.Helper()
	digests := map[string]recDigest{}
	same := func() bool {
		for _, n := range nodes {
			out, err := c.Worker(n, "record-digest").Output()
			var d recDigest
			if err != nil || json.Unmarshal(out, &d) != nil {
				return false
			}
			digests[n] = d
		}
		for _, n := range nodes[1:] {
			for g, a := range digests[nodes[0]] {
				b := digests[n][g]
				if a.Index != b.Index {
					return false
				}
				if a.Sum != b.Sum {
					t.Fatalf("group %v at index %d: %s has %s, %s has %s", g, a.Index, nodes[0], a.Sum, n, b.Sum)
				}
			}
		}
		return true
	}
	harness.Until(t, "all nodes have applied the same", recMends, same)
	t.Logf("all nodes agree: %v", digests[nodes[0]])
}
