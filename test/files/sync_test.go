package files

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestPlainSync cuts the power after sync, also after one that began while the daemon was dead or stopped.
func TestPlainSync(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	c := harness.Up(t, 1, "--no-store", "1")
	// away saves a file, and begins a sync while the daemon is away. That must wait, or the power fails before a flush.
	away := func(signal string, back func()) func(string) {
		return func(save string) {
			c.Must("n2", save+"; cd /; rm -f /run/synced; kill -"+signal+" $(cat /run/unum/unum.pid); sleep 0.2; (sync; touch /run/synced) >/dev/null 2>&1 &")
			c.Must("n2", "sleep 2; test ! -e /run/synced")
			back()
			harness.Until(t, "sync returns", 2*time.Minute, func() bool { return c.Run("n2", "test -e /run/synced").Code == 0 })
		}
	}
	for name, saveAndSync := range map[string]func(save string){
		"started":   func(save string) { c.Must("n2", save+"; sync") },
		"restarted": func(save string) { c.Lab("restart", "n2"); c.Must("n2", save+"; sync") },
		"paused": func(save string) {
			for _, step := range []struct{ verb, helpers string }{{"pause", "0"}, {"resume", "1"}} { // or sync would wait on this machine
				c.Lab(step.verb, "n2")
				harness.Until(t, "the helper follows the lab", time.Minute, func() bool { return c.Run("n2", "pgrep -cx -r R,S,D unum-sync").Out == step.helpers+"\n" })
			}
			c.Must("n2", "until ls -l /proc/$(pgrep -x unum-sync)/fd | grep -q /dev/loop; do sleep 0.1; done; "+save+"; sync")
		},
		"stopped": away("STOP", func() { c.Must("n2", "kill -CONT $(cat /run/unum/unum.pid)") }),
		"killed":  away("KILL", func() { c.Lab("start", "n2") }),
	} {
		saveAndSync("cd /unum; echo old > f; sync f; sync; echo " + name + " > f")
		c.Lab("kill", "n2")
		c.Lab("start", "n2")
		c.Prints("n1", "cat /unum/f", name)
	}
}
