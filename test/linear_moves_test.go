package test

import (
	"encoding/json"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/view"
)

func (c *cluster) volumes(node string) (all []view.VolumeJSON) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.must(node, "unum volume list --json")), &all); err != nil {
		c.t.Fatal(err)
	}
	return all
}

// volumeNamed returns a volume as a node lists it, once it has a leader.
func (c *cluster) volumeNamed(node, name string) (v view.VolumeJSON) {
	c.t.Helper()
	until(c.t, "volume "+name+" has a leader", time.Minute, func() bool {
		all := c.volumes(node)
		v = all[slices.IndexFunc(all, func(v view.VolumeJSON) bool { return v.Name == name })]
		return v.Leader != ""
	})
	return v
}

// TestLinearizableWhileVolumesMove is TestLinearizable in a volume that five of seven nodes keep. Its leader stays off
// until its replicas have moved, and the other faults strike while they move back, and after the volume has slept.
func TestLinearizableWhileVolumesMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	const idle = 8 * time.Second // longer than a group takes to fall asleep
	nodes := []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"}
	c := up(t, len(nodes))
	c.must("n1", "unum volume create linear && chmod 777 /unum/linear && sync /unum/linear && for i in 1 2 3; do unum volume create v$i; done")
	volume := c.volumeNamed("n1", "linear")
	s := newStorm(t, c, nodes, testenv.Seed(t), 7*time.Second, c.linear)
	s.volume = volume.ID
	leader := func() string { return c.volumeNamed("n1", "linear").Leader }
	signalAll := func(sig syscall.Signal) {
		for _, n := range nodes {
			signalMarked(t, s.mark(n), sig)
		}
	}
	away := recFault{name: "the leader is replaced", victim: leader, begin: (*recStorm).kill, end: func(s *recStorm, victims []string) {
		until(t, "the volumes have left "+victims[0], 3*time.Minute, func() bool {
			return !slices.ContainsFunc(c.volumes(s.others(victims)[0]), func(v view.VolumeJSON) bool { return slices.Contains(v.Voters, victims[0]) })
		})
		s.start(victims)
	}}
	for range testenv.Pick(1, 1, 8) {
		s.strike(&away)
		for i, f := range testenv.Sample(t, 3, linFaults) {
			if i == 1 {
				signalAll(syscall.SIGSTOP)
				time.Sleep(idle) // the length of the pause
				signalAll(syscall.SIGCONT)
			}
			f.victim = leader
			s.strike(&f)
		}
	}
	h := s.files()
	s.complainOfFiles(h)
	if all, overlapping := h.judge(t); all < 1000 || overlapping*5 < all {
		t.Errorf("%d operations, of which %d overlapped with those of other mounts", all, overlapping)
	}
	if now := c.volumeNamed("n1", "linear"); len(volume.Voters) != 5 || len(now.Voters) != 5 {
		t.Errorf("the volume was on %v, and is on %v", volume.Voters, now.Voters)
	}
}
