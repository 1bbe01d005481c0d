package laptop

import (
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestClientOnSlowLink works in a strict volume at 1 Mbit/s and 100 ms, while a storage node recalls the writer's lease.
func TestClientOnSlowLink(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	sum := strings.TrimSpace(c.Must("n1", "head -c 3M /dev/urandom | tee /unum/ana/down | cksum"))
	c.Lab("rate", laptop, "1mbit")
	c.Lab("delay", laptop, "50ms")
	c.Prints(laptop, "cksum < /unum/ana/down", sum)
	var wg sync.WaitGroup
	wg.Go(func() {
		if r := c.Run("n1", `while s=$(stat -c %s /unum/ana/up 2>&1); case $s in [23]*) exit 0;; *error*) exit 1;; esac; do sleep 1; done`); r.Code != 0 {
			t.Errorf("the storage node's stat: %+v", r)
		}
	})
	defer wg.Wait()
	c.Must(laptop, "dd if=/unum/ana/down of=/unum/ana/up bs=1M conv=fsync")
	c.Prints("n1", "cksum < /unum/ana/up", sum)
	c.Prints("n1", "UNUM audit | grep 'files: ' || echo none", "none")
}
