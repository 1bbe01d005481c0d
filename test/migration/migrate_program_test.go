package migration

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// CRIU opens a program like any other file, so the file system does not see an execve on the new node.
func TestMovedProgramCannotBeOverwritten(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	testenv.CRIU(t, criu.Find)
	t.Parallel()
	c := harness.MigrationLab{Cluster: harness.Up(t, 2)}
	job := begin(c, "p", "cp /bin/dash sh && RUN ./sh -c ': > ready; until test -e stop; do sleep 0.1; done'")
	c.Migrate(job, "n1")
	c.FailsWith("n2", "cp /bin/true /unum/p/sh", "Text file busy")
	if got := end(c, "p", job); got != "code 0\n" {
		t.Errorf("the job: %q", got)
	}
	c.Must("n2", "cp /bin/true /unum/p/sh")
}
