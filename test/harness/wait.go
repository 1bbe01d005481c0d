package harness

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/testenv"
)

// AwaitOutput repeats a script until its output contains want.
func AwaitOutput(c *Cluster, node, script, want string) {
	c.T.Helper()
	var out string
	if !Holds(HangLimit, func() bool { out, _ = c.Sh(node, script); return strings.Contains(out, want) }) {
		c.T.Fatalf("%s: %s: want %q, got %s", node, script, want, out)
	}
}

// AwaitReport is AwaitOutput, and returns the output of one more run.
func (c *Cluster) AwaitReport(node, script, text string) string {
	c.T.Helper()
	AwaitOutput(c, node, script, text)
	return c.Must(node, script)
}

// HoldsOften is Holds with a resolution that shows how long a hand-over takes.
func HoldsOften(limit time.Duration, ok func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if ok() {
			return true
		}
	}
	return false
}

// Holds polls a condition until it is true or the limit has passed. The pause grows with
// the wait: most conditions start a process in a node, and the nodes need the processors.
func Holds(limit time.Duration, ok func() bool) bool {
	limit = slowdown.Timeout(limit)
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > limit {
			return false
		}
		time.Sleep(min(20*time.Millisecond+waited/8, 500*time.Millisecond))
	}
	return true
}

// Until waits for a condition, and ends the test if it does not come true in time.
func Until(t *testing.T, what string, limit time.Duration, ok func() bool) {
	t.Helper()
	if !Holds(limit, ok) {
		t.Fatalf("not within %v: %s", slowdown.Timeout(limit), what)
	}
}

// TooSlow reports that something has missed a limit that holds only on an idle machine. It fails the test in the torture
// tier, which runs one test at a time. The other tiers only log it, because other clusters compete for the processors.
func TooSlow(t *testing.T, format string, args ...any) {
	t.Helper()
	if testenv.Runs(testenv.Torture) {
		t.Errorf(format, args...)
	} else {
		t.Logf("too slow for an idle machine: "+format, args...)
	}
}

// UntilThere returns a shell command that waits for a file.
func UntilThere(path string) string { return "until [ -e " + path + " ]; do sleep 0.02; done" }
