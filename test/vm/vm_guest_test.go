package vm

import (
	"fmt"

	"github.com/unum-os/unum/test/harness"
)

// placeOn moves the machine to a node unless it is there, and returns its job.
func placeOn(g harness.VM, node string) (job string) {
	g.T.Helper()
	job = fmt.Sprint(g.AwaitState("n1", "running").Job)
	g.Must("n1", "UNUM migrate "+job+" "+node)
	return job
}

// awaitQEMUs waits until the three nodes have that many in all.
func awaitQEMUs(g harness.VM, want int) {
	g.T.Helper()
	harness.Until(g.T, fmt.Sprint(want, " QEMUs are left"), harness.MigrationLimit, func() bool {
		sum := 0
		for _, node := range harness.ThreeNodes {
			var n int
			fmt.Sscan(g.Must(node, "pgrep -c qemu-system; true"), &n)
			sum += n
		}
		return sum == want
	})
}
