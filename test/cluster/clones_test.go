package cluster

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A clone of a running node is refused, and every node says so. It gives no vote in a partition, does not replace its
// original during a reboot, and can become a new node.
func TestClonedMachine(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3, "--disk-size", "1G")
	c.Lab("clone", "n2")
	c.Lab("start", "--no-wait", "n4")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.AwaitCondition(n, "copy-refused")
	}
	c.AwaitCondition("n4", "old-copy")

	c.Lab("cut", "n1,n4", "n2,n3")
	c.Lab("kill", "n2")
	c.Lab("start", "--no-wait", "n2")
	harness.Until(t, "the original's side accepts a write", 2*time.Minute, func() bool {
		_, code := c.Sh("n3", "cd /; echo kept > /unum/f && sync /unum/f /unum")
		return code == 0
	})
	c.AwaitCondition("n1", "no-quorum")
	c.Lab("heal")
	c.AwaitHealthy(t, "the originals are healthy", "n1", "n2", "n3")

	join := c.Must("n1", "UNUM token | awk '{print $(NF-1), $NF}'")
	c.Must("n4", "cd /; UNUM down && UNUM join -d --repair "+join)
	harness.AwaitOutput(c, "n4", "cat /unum/f", "kept")
}
