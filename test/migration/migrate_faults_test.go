package migration

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// moveSteps are those of a move from n2 to n3 (migrate.Step), each with the node that can be held there.
var moveSteps = [][2]string{{"fits", "n3"}, {"offered", "n2"}, {"frozen", "n2"}, {"dumped", "n2"}, {"received", "n3"}, {"restored", "n3"},
	{"yielded", "n2"}, {"yours", "n3"}, {"taken", "n3"}, {"complete", "n3"}, {"runs", "n3"}}

// precopySteps adds the one that only pre-copy has.
var precopySteps = slices.Insert(slices.Clone(moveSteps), 1, [2]string{"copying", "n3"})

func holderOf(step string) string {
	return precopySteps[slices.IndexFunc(precopySteps, func(p [2]string) bool { return p[0] == step })][1]
}

var moveFaults = []harness.MigrationFault{{What: "criu", Node: "n2"}, {What: "criu", Node: "n3"}, {What: "daemon", Node: "n2"}, {What: "daemon", Node: "n3"}, {What: "cut", Node: "n2"}, {What: "cut", Node: "n3"}, {What: "power", Node: "n2"}, {What: "power", Node: "n3"}, {What: "memory", Node: "n3"}}

// moveCase is a fault at a step. A lazy move is of an attached job, any other of a detached.
type moveCase struct {
	step string
	harness.MigrationFault
	method string
}

func (k moveCase) String() string {
	return fmt.Sprintf("%s-%s-at-%s-%s", k.What, k.Node, k.step, k.method)
}

func (k moveCase) lazy() bool { return k.method == "lazy" }

func (k moveCase) from(step string) bool {
	at := func(s string) int { return slices.IndexFunc(precopySteps, func(p [2]string) bool { return p[0] == s }) }
	return at(k.step) >= at(step)
}

// mayCost reports whether the job may be lost by it: docs/internals/migration.md has the table.
func (k moveCase) mayCost() bool {
	switch {
	case k.What == "criu":
		return false
	case k.What == "memory":
		return k.lazy() || k.from("runs")
	case k.Node == "n3": // the job may have run there by then
		return k.from("complete")
	case k.lazy(): // its lease is short, and its memory there
		return true
	}
	return k.What != "daemon" && !k.from("yours") // it is the job's node still
}

// TestMovesUnderFaults holds a move at a step, has something happen there, and lets it go on. Then the job
// runs once, with all its output, or it is said to be lost and runs nowhere. Torture tier: each fault at each step.
func TestMovesUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	c.Must("n1", "UNUM patience 0")
	cases := []moveCase{
		{"frozen", harness.MigrationFault{What: "criu", Node: "n2"}, "lazy"}, {"yielded", harness.MigrationFault{What: "criu", Node: "n2"}, "lazy"}, {"taken", harness.MigrationFault{What: "criu", Node: "n3"}, "lazy"},
		{"yielded", harness.MigrationFault{What: "daemon", Node: "n2"}, "straight"}, {"yours", harness.MigrationFault{What: "daemon", Node: "n3"}, "straight"}, {"taken", harness.MigrationFault{What: "power", Node: "n2"}, "straight"},
		{"runs", harness.MigrationFault{What: "power", Node: "n2"}, "lazy"}, {"restored", harness.MigrationFault{What: "daemon", Node: "n3"}, "lazy"},
		{"received", harness.MigrationFault{What: "memory", Node: "n3"}, "straight"}, {"restored", harness.MigrationFault{What: "memory", Node: "n3"}, "straight"}, {"runs", harness.MigrationFault{What: "memory", Node: "n3"}, "lazy"},
		{"taken", harness.MigrationFault{What: "power", Node: "n3"}, "precopy"}, {"taken", harness.MigrationFault{What: "daemon", Node: "n3"}, "straight"}, {"complete", harness.MigrationFault{What: "memory", Node: "n3"}, "precopy"},
		{"copying", harness.MigrationFault{What: "power", Node: "n3"}, "precopy"}, {"copying", harness.MigrationFault{What: "memory", Node: "n3"}, "precopy"}, {"dumped", harness.MigrationFault{What: "criu", Node: "n2"}, "precopy"},
	}
	if testenv.Runs(testenv.Torture) {
		cases = nil
		for _, s := range precopySteps { // and so a node boots before its daemon has died ten times in a row, which is its mount's limit
			for _, f := range moveFaults {
				if cases = append(cases, moveCase{s[0], f, "precopy"}); s[0] != "copying" {
					cases = append(cases, moveCase{s[0], f, "straight"}, moveCase{s[0], f, "lazy"})
				}
			}
		}
	}
	for _, k := range cases {
		t.Run(k.String(), func(t *testing.T) { fault(c.In(t), k) })
	}
	t.Run("full-disk", func(t *testing.T) { fullDisk(c.In(t)) })
}

func fault(c harness.MigrationLab, k moveCase) {
	t, dir := c.T, k.String()
	mib := 8
	if k.What == "memory" {
		if _, code := c.Sh("n3", "[ $(wc -l < /proc/swaps) = 1 ]"); code != 0 || c.JobsMemory() == nil {
			testenv.Missing(t, "needs the memory controller of control groups, and no swap")
		}
		mib = 64
	}
	// It has files in /tmp and /dev/shm, so that the new node has something to leave behind.
	counter := fmt.Sprintf(" sh -c 'exec 8>/tmp/%s 9>/dev/shm/%[1]s /unum/bin/counter ready %d'", dir, mib)
	var job string
	var attached func() (string, int)
	if k.lazy() {
		cmd, _, out, errOut := c.StartCaller(fmt.Sprintf("mkdir /unum/%s && cd /unum/%[1]s && exec UNUM run --name %[1]s --on n2%s", dir, counter))
		read := make(chan []byte)
		go func() { b, _ := io.ReadAll(out); read <- b }()
		attached = func() (string, int) {
			b := <-read
			if cmd.Wait(); errOut.Len() > 0 {
				t.Logf("its caller hears: %s", errOut)
			}
			return string(b), cmd.ProcessState.ExitCode()
		}
		job = named(c, dir)
		harness.Until(t, "it counts", harness.MigrationLimit, func() bool { _, code := c.Sh("n1", "test -s /unum/"+dir+"/ready"); return code == 0 })
	} else {
		job = begin(c, dir, "RUN"+counter)
	}

	said, release := c.HoldMigration(holderOf(k.step), k.step, k.method, job, "n3")
	mend := c.Inject(k.MigrationFault, !k.lazy() && k.from("restored"))
	release()
	migrate := <-said
	mend()

	var out string
	var code int
	harness.Until(t, "its fate is known", harness.MigrationLimit, func() bool { // a node that was cut off may have yet to say that it lives
		c.Must("n1", "touch /unum/"+dir+"/stop")
		_, code = c.Sh("n1", "UNUM wait "+job)
		return code != 125 || k.mayCost()
	})
	if k.lazy() {
		out, code = attached()
	} else {
		harness.Until(t, "its node is reached again", harness.MigrationLimit, func() bool {
			var failed int
			out, failed = c.Sh("n1", "UNUM logs "+job)
			return failed == 0 || code != 7
		})
	}
	nothingLeft(c)
	file := c.Must("n1", "cat /unum/"+dir+"/ready || true")
	t.Logf("migrate ends with %d, the job with %d: %s", migrate.Code, code, migrate.Text)
	switch want := string(harness.Seq(1, strings.Count(file, "\n"))); {
	case file != want:
		t.Errorf("it has not counted once: %q", file)
	case code == 7 && out != want:
		t.Errorf("its output is %q, its file has %d lines", out, strings.Count(file, "\n"))
	case code != 7 && (code != 125 && !(code == 137 && k.What == "memory") || !k.mayCost()):
		t.Errorf("it has ended with %d", code)
	case code != 7 && migrate.Code == 1 && k.Node == "n3":
		t.Errorf("it was said to be as before")
	case k.lazy() && !strings.HasPrefix(string(harness.Seq(1, strings.Count(out, "\n")+1)), out):
		t.Errorf("its output is %q", out)
	}
}

// fullDisk has no room at the new node for what a job has printed, then none for what it has in /tmp.
func fullDisk(c harness.MigrationLab) {
	job := begin(c, "full", "RUN sh -c 'seq 200000 | tee /tmp/mine; touch ready; until [ -e stop ]; do sleep 0.1; done; cksum < /tmp/mine; rm /tmp/mine; exit 7'")
	for _, dir := range []string{"/var/lib/unum/jobs", "/tmp"} {
		c.Must("n3", "mount -t tmpfs -o size=512k small "+dir)
		stays(c, job, "no space left")
		c.Must("n3", "test -z \"$(ls "+dir+")\" && umount "+dir)
	}
	c.Migrate(job, "n3")
	if got, want := end(c, "full", job), string(harness.Seq(1, 200000))+c.Must("n1", "seq 200000 | cksum")+"code 7\n"; got != want {
		c.T.Errorf("%d bytes, want %d: %q", len(got), len(want), got[max(0, len(got)-100):])
	}
	nothingLeft(c)
}
