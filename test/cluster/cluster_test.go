package cluster

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestAllLosePowerAndReturn(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3)
	for i := range 3 {
		c.Must("n1", fmt.Sprintf("head -c 300000 /dev/urandom > /unum/big%d && sync /unum/big%d && echo %d > /unum/small && sync /unum/small", i, i, i))
		sum := c.Must("n2", fmt.Sprintf("sha256sum < /unum/big%d", i))
		c.Lab("kill", "n1", "n2", "n3")
		c.Lab("start", "n1", "n2", "n3")
		if got := c.Must("n3", fmt.Sprintf("sha256sum < /unum/big%d", i)); got != sum {
			t.Fatalf("round %d: %s, was %s", i, got, sum)
		}
		if got := c.Must("n2", "cat /unum/small"); got != fmt.Sprintf("%d\n", i) {
			t.Fatalf("round %d: small reads %q", i, got)
		}
	}
	stopTogether(t, c)
	addressesChange(t, c)
}
