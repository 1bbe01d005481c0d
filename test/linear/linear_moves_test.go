package linear

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// awakeGroups returns how many of a node's replicas do not sleep.
func awakeGroups(c *harness.Cluster, node string) (n int) {
	c.T.Helper()
	out := c.Must(node, "curl -fsS --noproxy '*' -m 60 http://127.0.0.1:7401/metrics | grep '^unum_group_awake '")
	if _, err := fmt.Sscanf(out, "unum_group_awake %d", &n); err != nil {
		c.T.Fatalf("%q: %v", out, err)
	}
	return n
}

// TestLinearizableWhileVolumesMove is TestLinearizable in a volume that five of seven nodes keep. Each fault strikes a leader,
// and lasts until the victim's replicas have moved. It returns with outdated ones, and gets its share again during the next
// fault. Half of the faults find the volume asleep. The test runs alone, because seven nodes under load keep the processors busy.
func TestLinearizableWhileVolumesMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Setenv("UNUM_LAB_GRACE", "3s")
	nodes := []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"}
	c := harness.Up(t, len(nodes))
	c.Must("n1", "unum volume create linear && chmod 777 /unum/linear && sync /unum/linear && for i in 1 2; do unum volume create v$i; done")
	volume := c.VolumeNamed("n1", "linear").ID
	s := newStorm(t, c, nodes, testenv.Seed(t), 7*time.Second, func(r *recRecorder, node string) *recProcess { return linearIn(c, volume, r, node) })
	s.volume = volume
	signal := func(nodes []string, sig syscall.Signal) {
		for _, n := range nodes {
			harness.SignalMarked(t, s.mark(n), sig)
		}
	}

	var had []view.VolumeJSON // before the current fault
	moves, sleeps, slept := map[string]int{}, 0, false
	faults := slices.Clone(linFaults)
	for i := range faults {
		f, begin := &faults[i], faults[i].begin
		asleep := f.name == "power loss of the leader" || f.name == "daemon killed" || f.name == "cut"
		if f.leader = 1; f.name == "one-way cut" {
			f.leader, f.victim = 0, func() string { return c.VolumeNamed("n1", "root").Leader }
		}
		f.begin = func(s *recStorm, victims []string) {
			if slept = asleep; asleep {
				signal(nodes, syscall.SIGSTOP)
				harness.Until(t, "all groups sleep on "+victims[0], time.Minute, func() bool { return awakeGroups(c, victims[0]) == 0 })
				sleeps++
			}
			had = c.Volumes(victims[0])
			begin(s, victims)
			if asleep {
				signal(nodes, syscall.SIGCONT) // also what waits for a dead worker on this side
			}
		}
		f.await = func(victims []string) {
			asked, has := s.others(victims)[0], func(v view.VolumeJSON) bool { return slices.Contains(v.Voters, victims[0]) }
			harness.Until(t, "the volumes have left "+victims[0], 2*time.Minute, func() bool { return !slices.ContainsFunc(c.Volumes(asked), has) })
			for _, v := range had {
				if has(v) {
					moves[v.Name]++
				}
			}
			if slept { // one sample is not enough: the volume sleeps again while its writers wait for the victim's leases
				harness.Until(t, "the volume wakes during the fault", time.Minute, func() bool { return awakeGroups(c, c.VolumeNamed(asked, "linear").Leader) > 0 })
			}
		}
	}
	s.blow(faults, recRun{each: testenv.Pick(1, 1, 8), limit: testenv.Pick(4*time.Minute, 4*time.Minute, time.Hour)})

	h := s.files()
	s.complainOfFiles(h)
	if all, overlapping := h.judge(t); all < 1000 || overlapping*5 < all {
		t.Errorf("%d operations, of which %d overlapped with those of other mounts", all, overlapping)
	}
	t.Logf("replicas that moved away from victims: %v; the volume slept and woke %d times", moves, sleeps)
	if moves["linear"] < len(faults)/2 || moves["root"] == 0 || sleeps < 3 {
		t.Error("those are too few")
	}
	harness.Until(t, "every volume has five voters", time.Minute, func() bool {
		return !slices.ContainsFunc(c.Volumes("n1"), func(v view.VolumeJSON) bool { return len(v.Voters) != 5 })
	})
}
