package laptop

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestProgramsOutliveTheDaemon kills and replaces a laptop's daemon under programs that hold locks, append and rename:
// in an ordinary volume, and in one for offline work, both connected and offline.
func TestProgramsOutliveTheDaemon(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", "true", laptop)
	progress := func(dir string) {
		t.Helper()
		c.Must(laptop, "cd /unum/"+dir+`; was=$(cat last); timeout 60 sh -c "until [ \$(cat last) -gt $((was + 5)) ]; do sleep 0.05; done"`)
	}
	restart := func(dirs ...string) {
		t.Helper()
		for _, how := range [][]string{{laptop}, {"--planned", laptop}} {
			c.Lab("restart", how...)
			for _, dir := range dirs {
				progress(dir)
			}
		}
	}
	stopPlain, stopWork := keepWriting(c, laptop, "ana"), keepWriting(c, laptop, "work")
	restart("ana", "work")
	anaSees(c, "n1", ".", "for d in ana work; do flock -n $d/log true || echo locked; done", "locked\nlocked")
	c.RunAsAna("n1", "ana", "seq "+stopPlain()+" | cmp - log")

	c.GoOffline(laptop, "work")
	restart("work")
	lines := stopWork()
	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	c.RunAsAna("n1", "work", "seq "+lines+" | cmp - log")
	anaSees(c, "n1", "work", "ls", "last\nlog\nstop")
	c.Prints(laptop, "UNUM lost list --json", "[]")
}
