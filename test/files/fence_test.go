package files

import (
	"strings"
	"testing"
	"time"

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

// The user who waits for a partitioned node's lock is told why, and the user whose changes it has cost is told where they are.
func TestReservationNotices(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.UpWith(t, []string{harness.RealReservation}, 3)
	const waiter, owner = 1001, 1002
	told := func(uid int, text string) {
		t.Helper()
		harness.Until(t, "a notice says "+text, time.Minute, func() bool {
			return strings.Contains(c.Run("n1", harness.AsUID(uid, "UNUM notices --all")).Out, text)
		})
	}
	c.Must("n1", "mkdir -m 777 /unum/w; touch /unum/w/lock; sync /unum")
	c.Must("n3", harness.AsUID(owner, `cd /unum/w; exec 3<lock 4>file; flock 3; sync .
		setsid sh -c "while echo x >&4; do sleep 0.01; done" >/dev/null 2>&1 </dev/null &`))
	c.Lab("cut", "n3")
	c.Must("n1", harness.AsUID(waiter, "setsid flock /unum/w/lock true >/dev/null 2>&1 </dev/null &"))
	told(waiter, "flock is waiting for a file: n3 does not answer")

	c.Must("n1", "UNUM fence n3; echo other > /unum/w/file")
	c.Lab("heal")
	told(owner, "unum lost show")
}
