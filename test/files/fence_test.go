package files

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A lock of a node without power outlasts its session, until an administrator fences the node.
func TestFenceEndsAReservation(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c := harness.UpWith(t, []string{harness.RealReservation}, 3)
	c.Must("n3", "cd /unum; touch lock; exec 3<lock; flock 3; sync .; setsid sleep 600 >/dev/null 2>&1 </dev/null &")
	c.Lab("kill", "n3")
	c.Must("n1", "timeout 10 flock /unum/lock true && exit 1 || test $? = 124")
	c.Must("n1", "UNUM fence n3 && flock --nonblock /unum/lock true")
}
