package migration

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// A job has a file of its node open. Its checkpoints say so until the other node has the same file.
func TestCheckpointThatNoOtherNodeCouldRestore(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 2)}
	c.Must("n2", "echo text >/run/table")
	job := begin(c, "stranded", "RUN --checkpoint-every 1s sh -c 'exec 3</run/table; touch ready; exec sleep 1000'")
	const why = "node n1: it needs /run/table, which is missing"
	warns := func(command string) bool { return strings.Contains(c.Must("n1", "UNUM "+command+" 2>&1"), why) }
	harness.Until(t, "unum ps warns", harness.HangLimit, func() bool { return warns("ps") })
	if !warns("why "+job) || !warns("checkpoint "+job) {
		t.Error("no warning")
	}
	c.Must("n1", "echo text >/run/table")
	harness.Until(t, "the warning ends", harness.HangLimit, func() bool { return !warns("ps") })
	if warns("checkpoint " + job) {
		t.Error("a needless warning")
	}
}
