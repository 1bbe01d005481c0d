package files

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

// The tests in this file try what depends most on the kernel, in labs that are small enough for an emulated machine.
// make test-kernels runs them on the kernels of distributions.

// TestFilesOnTwoNodes tries the behaviour list, inotify and Unix sockets between two nodes.
func TestFilesOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	testenv.Program(t, "inotifywait")
	c := harness.Up(t, 2)
	check := func(t *testing.T, names ...string) {
		c := c.In(t)
		if n := checkBehaviours(c, "n2", "do", "/unum/behave", names...); n != len(names) {
			t.Errorf("%d behaviours of %d were tried", n, len(names))
		}
		checkBehaviours(c, "n1", "look", "/unum/behave", names...)
	}
	// These behaviours need what older kernels do not pass on to a FUSE server. Each probe succeeds on such a kernel.
	var optional []string
	for _, feature := range []struct {
		name, lacking string
		behaviours    []string
	}{
		{"birth times", `touch /unum/born && test "$(stat -c %W /unum/born)" = 0`, []string{"birth times"}},
		{"O_TMPFILE", `python3 -c 'import os; os.open("/unum", os.O_TMPFILE | os.O_RDWR)' 2>&1 | grep 'not supported'`,
			[]string{"files without a name", "inherited access lists", "umask"}},
	} {
		optional = append(optional, feature.behaviours...)
		t.Run(feature.name, func(t *testing.T) {
			if _, code := c.Sh("n1", feature.lacking); code == 0 {
				t.Skipf("FUSE lacks %s on this kernel, so these behaviours are not tried: %q", feature.name, feature.behaviours)
			}
			check(t, feature.behaviours...)
		})
	}
	t.Run("behaviours", func(t *testing.T) {
		var names []string
		for _, b := range behave.All {
			if !slices.Contains(optional, b.Name) && behave.Selected(b.Name) {
				names = append(names, b.Name)
			}
		}
		check(t, names...)
		c := c.In(t)
		workFollows(c, "n2", "n1")
		mountsFollow(c, "n2", "n1")
	})
	t.Run("inotify", func(t *testing.T) { watchLikeLocal(c.In(t), "n1", "n2", "/unum/random", testenv.Pick(50, 50, 2000)) })
	t.Run("sockets", func(t *testing.T) {
		c := prepareSockets(c.In(t)) // last, because the nodes then disagree about user IDs
		socketUsers(c)
		socketKeepsDescriptors(c)
	})
}
