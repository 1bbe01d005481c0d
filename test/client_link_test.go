package test

import (
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestClientOnSlowLink works in a strict volume at 1 Mbit/s and 100 ms, while a storage node recalls the writer's lease.
func TestClientOnSlowLink(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	sum := strings.TrimSpace(c.must("n1", "head -c 3M /dev/urandom | tee /unum/ana/down | cksum"))
	c.lab("rate", laptop, "1mbit")
	c.lab("delay", laptop, "50ms")
	c.prints(laptop, "cksum < /unum/ana/down", sum)
	var wg sync.WaitGroup
	wg.Go(func() {
		if r := c.run("n1", `while s=$(stat -c %s /unum/ana/up 2>&1); case $s in [23]*) exit 0;; *error*) exit 1;; esac; do sleep 1; done`); r.code != 0 {
			t.Errorf("the storage node's stat: %+v", r)
		}
	})
	defer wg.Wait()
	c.must(laptop, "dd if=/unum/ana/down of=/unum/ana/up bs=1M conv=fsync")
	c.prints("n1", "cksum < /unum/ana/up", sum)
	c.prints("n1", "UNUM audit | grep 'files: ' || echo none", "none")
}
