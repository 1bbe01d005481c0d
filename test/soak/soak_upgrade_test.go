package soak

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
)

// upgradeStrike names the upgrade of one node in the report.
const upgradeStrike = "upgrade"

// releaseFailover is how long a node of the latest release waits for a restarting daemon before it takes services over.
const releaseFailover = 4 * time.Second

// upgrade replaces the latest release on each node, in a random order, and finalizes. Each step is a disturbance.
func (s *soak) upgrade(rng *rand.Rand) {
	for _, i := range rng.Perm(len(soakDaemons)) {
		step := soakDisturbance{name: upgradeStrike, reach: silencesNode, apply: upgradeNode}
		if soakDaemons[i] == soakLaptop {
			step.reach, step.apply = slowsDown, upgradeLaptop
		}
		s.strike(step, soakDaemons[i], 0)
	}
	s.strike(soakDisturbance{name: "finalize", reach: slowsDown, apply: finalize}, "n1", 0)
}

func upgradeNode(s *soak, node string, _ time.Duration) { s.Replace(node, s.Bin) }

// upgradeLaptop restarts the daemon between two saves of laptop.sh, because a client's mount ends with its daemon.
func upgradeLaptop(s *soak, node string, _ time.Duration) {
	lock, err := os.Open(filepath.Join(s.dir, "laptop.sh"))
	if err != nil {
		s.T.Fatal(err)
	}
	defer lock.Close()
	harness.Until(s.T, "the laptop is between two saves", harness.HangLimit, func() bool {
		return unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil
	})
	s.Replace(node, s.Bin)
}

func finalize(s *soak, node string, _ time.Duration) {
	harness.AwaitOutput(s.Cluster, node, "UNUM upgrade --json", `"finalized": false`)
	s.Must(node, "UNUM upgrade finalize")
	for _, n := range harness.ThreeNodes {
		harness.AwaitOutput(s.Cluster, n, "UNUM upgrade --json", `"finalized": true`)
	}
}
