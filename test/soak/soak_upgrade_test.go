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

// upgradeLaptop restarts the daemon while no workload there is in outside_upgrade (testdata/soak/workload).
func upgradeLaptop(s *soak, node string, _ time.Duration) {
	harness.OnMachine(s.T, `touch "$1/upgrading"`, s.dir)
	lock, err := os.Open(filepath.Join(s.dir, "settings"))
	if err != nil {
		s.T.Fatal(err)
	}
	defer lock.Close()
	harness.Until(s.T, "the laptop is idle", harness.HangLimit, func() bool {
		return unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil
	})
	s.Replace(node, s.Bin)
	harness.OnMachine(s.T, `rm "$1/upgrading"`, s.dir)
}

func finalize(s *soak, node string, _ time.Duration) {
	harness.AwaitOutput(s.Cluster, node, "UNUM upgrade --json", `"finalized": false`)
	s.Must(node, "UNUM upgrade finalize")
	for _, n := range harness.ThreeNodes {
		harness.AwaitOutput(s.Cluster, n, "UNUM upgrade --json", `"finalized": true`)
	}
}
