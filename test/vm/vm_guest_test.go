package vm

import (
	"fmt"
	"os"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// linuxGuest makes the disk of a Linux guest, and returns a free address on the lab's network.
func linuxGuest(c harness.MigrationLab, name string) (g harness.VM, address string) {
	c.T.Helper()
	if _, err := os.Stat("/opt/unum-guest/boot"); err != nil {
		testenv.Missing(c.T, "needs the guest's kernel: scripts/deps full")
	}
	own := strings.Fields(c.Must("n1", "getent hosts n1"))[0]
	return c.GuestDisk("linux", name), own[:strings.LastIndex(own, ".")] + ".210"
}

// report is a line of peer.py.
type report struct{ found, synced, errors, gap int }

// connectTo connects to a Linux guest. ask waits until it has synced more writes, and ends the test if it has seen an error.
func connectTo(c harness.MigrationLab, job, where string) (ask func() report) {
	cmd, in, out, errOut := c.StartCaller("exec python3 " + c.VMTestdata("peer.py") + " " + where)
	return func() (r report) {
		c.T.Helper()
		fmt.Fprintln(in)
		if _, err := fmt.Fscanln(out, &r.found, &r.synced, &r.errors, &r.gap); err != nil || r.errors != 0 {
			in.Close()
			cmd.Wait()
			c.T.Fatalf("%+v, %v: %s\n%s", r, err, errOut, c.Must("n1", "UNUM logs "+job))
		}
		return r
	}
}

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
