package migration

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// usesFile opens a file in the way that its argument names, and waits for the file "stop".
const usesFile = `import mmap, os, sqlite3, sys, time
if sys.argv[1] == "idle": # holds no lock between transactions
    db = sqlite3.connect("x.db")
    db.execute("create table t(x)")
    db.commit()
else:
    f = open("x", "w+b")
    f.truncate(8)
    m = mmap.mmap(f.fileno(), 8, mmap.MAP_SHARED if sys.argv[1] == "shared" else mmap.MAP_PRIVATE)
open("ready", "w").close()
while not os.path.exists("stop"):
    time.sleep(0.1)
`

// TestMovesBetweenDeviceNumbers: the nodes of a lab share a kernel, so their mounts have different device numbers.
// Automatic moves must skip the jobs that depend on the number, and a requested move must warn.
func TestMovesBetweenDeviceNumbers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 2)}
	c.Must("n1", "cat > /unum/uses.py <<'END'\n"+usesFile+"END")
	jobs := map[string]string{"flock": begin(c, "flock", "RUN flock x sh -c 'touch ready; until [ -e stop ]; do sleep 0.1; done'")}
	for _, how := range []string{"idle", "shared", "private"} {
		jobs[how] = begin(c, how, "RUN /usr/bin/python3 /unum/uses.py "+how)
	}
	reasons := map[string]string{"flock": "it uses locks on /unum/flock/x", "idle": "it uses locks on /unum/idle/x.db", "shared": "it has a shared mapping of /unum/shared/x"}
	contains := func(what, got string, wants ...string) {
		t.Helper()
		for _, want := range wants {
			if !strings.Contains(got, want) {
				t.Errorf("%s: no %q in:\n%s", what, want, got)
			}
		}
	}
	for how, reason := range reasons {
		contains("why "+how, c.Must("n1", "UNUM why "+jobs[how]), "is not moved automatically to n1", reason)
	}
	if why := c.Must("n1", "UNUM why "+jobs["private"]); strings.Contains(why, "not moved") {
		t.Errorf("a private mapping holds a job back: %s", why)
	}

	harness.Until(t, "the drain explains why three jobs stay", harness.MigrationLimit, func() bool {
		out, _ := c.Sh("n1", "UNUM drain n2 --timeout 1s")
		return strings.Count(out, "another device number there") == len(reasons)
	})
	wentOn(c, jobs["private"], "that node was drained; warning")
	for how := range reasons {
		if why := c.Must("n1", "UNUM why "+jobs[how]); strings.Contains(why, "has moved") {
			t.Errorf("%s: %s", how, why)
		}
	}
	contains("migrate", c.Must("n1", "UNUM migrate "+jobs["idle"]+" n1 2>&1 >/dev/null"), "warning", reasons["idle"], "may lose committed data")
	contains("why", c.Must("n1", "UNUM why "+jobs["idle"]), "may lose committed data")
	contains("migrate --json", c.Must("n1", "UNUM migrate --json "+jobs["shared"]+" n1"), `"warnings"`, reasons["shared"])

	// With --kill a drain moves jobs that are tied to their machine, as a shutdown does, but takes no risk.
	contains("drain --kill", c.Must("n1", "UNUM drain n2 --kill"), fmt.Sprintf("job %s (flock) is sent SIGTERM", jobs["flock"]))
	c.Must("n1", "UNUM undrain n2")
	contains("migrate", c.Must("n1", "UNUM migrate "+jobs["private"]+" n2 2>&1 >/dev/null"), "warning", "another device number")
	for _, how := range []string{"idle", "shared", "private"} {
		if got := end(c, how, jobs[how]); got != "code 0\n" {
			t.Errorf("%s: %q", how, got)
		}
	}
}
