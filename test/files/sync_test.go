package files

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestPlainSync cuts the power after sync, also under a daemon that has been restarted or paused.
func TestPlainSync(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	c := harness.Up(t, 1, "--no-store", "1")
	hasHelper := func(want bool) {
		t.Helper()
		harness.Until(t, "the helper follows its daemon", time.Minute, func() bool {
			return c.Run("n2", "pgrep -x -r R,S,D unum-sync").Code == 0 == want
		})
	}
	for name, before := range map[string]func(){
		"started":   func() {},
		"restarted": func() { c.Lab("restart", "n2") },
		"paused": func() {
			c.Lab("pause", "--daemon", "n2")
			hasHelper(false) // or sync would hang on this machine
			c.Lab("resume", "n2")
		},
	} {
		before()
		hasHelper(true)
		c.Must("n2", "cd /unum; echo old > f; sync f; sync; echo "+name+" > f; sync")
		c.Lab("kill", "n2")
		c.Lab("start", "n2")
		c.Prints("n1", "cat /unum/f", name)
	}
}
