package test

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/driver"
)

// TestSlowIsNotBroken stalls a node's idle shims while a job starts, and then its disk while a job ends.
func TestSlowIsNotBroken(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	const shims, stall = ` -f '_[_]shim'`, driver.StartTimeout + 10*time.Second
	c := up(t, 1)
	c.must("n1", "until [ $(pgrep -c"+shims+") -ge 2 ]; do sleep 0.1; done; pkill -STOP"+shims)
	job := c.must("n1", "cd /unum; UNUM submit --no-restart sh -c 'exec > out; touch /run/began; "+untilThere("/run/end")+"; echo $UNUM_STARTS'")
	time.Sleep(stall)
	c.must("n1", "test ! -e /run/began && pkill -CONT"+shims+" && "+untilThere("/run/began"))

	c.lab("stall-disk", "n1")
	c.must("n1", "touch /run/end")
	time.Sleep(stall)
	c.lab("heal")
	c.must("n1", "UNUM wait "+job)
	c.prints("n1", "cat /unum/out", "1")
}
