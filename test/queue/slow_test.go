package queue

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/test/harness"
)

// TestSlowIsNotBroken stalls a node's idle shims while a job starts, and then its disk while a job ends.
func TestSlowIsNotBroken(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	const shims, stall = ` -f '_[_]shim'`, driver.StartTimeout + 10*time.Second
	c := harness.Up(t, 1)
	c.Must("n1", "until [ $(pgrep -c"+shims+") -ge 2 ]; do sleep 0.1; done; pkill -STOP"+shims)
	job := c.Must("n1", "cd /unum; UNUM submit --no-restart sh -c 'exec > out; touch /run/began; "+harness.UntilThere("/run/end")+"; echo $UNUM_STARTS'")
	time.Sleep(stall)
	c.Must("n1", "test ! -e /run/began && pkill -CONT"+shims+" && "+harness.UntilThere("/run/began"))

	c.Lab("stall-disk", "n1")
	c.Must("n1", "touch /run/end")
	time.Sleep(stall)
	c.Lab("heal")
	c.Must("n1", "UNUM wait "+job)
	c.Prints("n1", "cat /unum/out", "1")
}
