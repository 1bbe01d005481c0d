package queue

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

func TestSlurmScriptOutlivesMemoryKill(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.UpForQueue(t)
	id := c.Q("n1", `sbatch --parsable --mem 60M -t 10 -o out --wrap 'srun dd if=/dev/zero of=/dev/null bs=300M count=1; echo status $?; srun false
		echo waiting; until test -e go; do sleep 0.2; done; echo saved'`)
	c.QUntil("n1", "grep -v srun: out", "status 137\nwaiting")
	c.Q("n1", "unum migrate "+id+" --to $(echo n1 n2 | sed \"s/$(squeue -h -j "+id+" -o %N)//\" | awk '{print $1}') && touch go")
	c.QFails("n1", "unum wait "+id, 137, "out of memory")
	c.QWant("n1", "tail -n 1 out; sacct -nP -j "+id+" -o JobID,State | sed 's/^[0-9]*//' | xargs", "saved\n|OUT_OF_MEMORY .batch|OUT_OF_MEMORY .0|OUT_OF_MEMORY .1|FAILED")
}
