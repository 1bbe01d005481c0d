package messages

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestTimeWarp runs examples/timewarp on three nodes, and migrates a worker in mid-run.
func TestTimeWarp(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	testenv.CRIU(t, criu.Find)
	harness.NeedRoot(t)
	bin := filepath.Join(t.TempDir(), "timewarp")
	if out, err := exec.Command("go", "build", "-ldflags", "-s -w", "-o", bin, "../../examples/timewarp").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	testenv.ParallelAfterSetup(t)
	c, seed := harness.MigrationLab{Cluster: harness.Up(t, 3)}, testenv.Seed(t)
	c.Must("n1", "mkdir /unum/sim && cp "+bin+" /unum/sim")
	// On a fast disk, the simulation may end before the move does. That run is checked too, and a longer one follows.
	for end := testenv.Pick(1000, 1000, 10_000); !timeWarpWithMove(c, seed, end); end *= 4 {
		if end > 100_000 {
			t.Fatal("no worker has migrated before the end")
		}
	}
	if got := c.Must("n3", "ls /unum/sim"); got != "timewarp\n" {
		t.Errorf("the runs have left %q", got)
	}
}

// timeWarpWithMove checks one run, and reports whether worker 1 has simulated both before and after its move.
func timeWarpWithMove(c harness.MigrationLab, seed uint64, end int) bool {
	t := c.T
	script := fmt.Sprintf("cd /unum/sim && ./timewarp -seed %d -end %d", seed, end)
	want := c.Must("n1", script)
	cmd := c.Command(t.Context(), "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", script+" n1 n2 n3")
	var out, log harness.Output
	cmd.Stdout, cmd.Stderr = &out, &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		if err := cmd.Wait(); err != nil {
			fmt.Fprint(&out, err)
		}
		out.MarkEnded()
	}()
	defer func() { t.Logf("until time %d: %s%s", end, &out, &log) }()

	harness.Until(t, "worker 1 reports progress", harness.HangLimit, func() bool { return strings.Contains(log.String(), "worker 1 on n2") || out.Ended() })
	var move harness.Result
	for _, job := range c.Jobs("n1", "ps --json") {
		if job.Node == "n2" {
			move = c.Run("n1", fmt.Sprintf("UNUM migrate %d n3", job.ID))
		}
	}
	if move.Code != 0 && strings.Count(log.String(), "worker 1 on n2") < 8 { // of nine reports; otherwise it came too late
		t.Fatalf("migrate: %v", move)
	}
	for reports := log.LineCount(); !out.Ended(); reports = log.LineCount() {
		harness.Until(t, "the simulation advances", harness.HangLimit, func() bool { return log.LineCount() > reports || out.Ended() })
	}
	if out.String() != want {
		t.Fatalf("the parallel run gives %q, the sequential one %q", &out, want)
	}
	if !regexp.MustCompile(`(?m)^[1-9]\d* rollbacks, [1-9]\d* anti-messages$`).MatchString(log.String()) {
		t.Fatal("the run had no rollback or no anti-message")
	}
	// A worker reports only GVTs before the end. Its first report on n3 may have been computed on n2.
	return strings.Count(log.String(), "worker 1 on n3") >= 2
}
