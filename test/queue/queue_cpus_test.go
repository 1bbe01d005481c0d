package queue

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// A queued job that asks for all processors gets only its own: in its script, in its steps, and on its next node.
func TestJobsKeepToTheirCPUs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	testenv.CRIU(t, criu.Find)
	_, v1 := os.Stat("/sys/fs/cgroup/cpuset/cpuset.cpus")
	v2, _ := os.ReadFile("/sys/fs/cgroup/cgroup.subtree_control")
	if runtime.NumCPU() < 2 || v1 != nil && !strings.Contains(string(v2), "cpuset") {
		testenv.Missing(t, "needs two processors and the cpuset cgroup controller")
	}
	t.Parallel()
	c := harness.UpForQueue(t)
	const widest = "taskset -c 0-1023 nproc"
	c.QWant("n1", "srun -Q -N2 "+widest+" | xargs", "1 1")
	id := c.Q("n1", `sbatch --parsable -o seen --wrap '`+widest+`; until test -e go; do sleep 0.1; done; `+widest+`; srun `+widest+`'`)
	c.QUntil("n1", "cat seen", "1")
	to := c.Q("n1", `echo n1 n2 | sed "s/$(squeue -h -j `+id+` -o %N)//" | awk '{print $1}'`)
	c.Q("n1", "unum migrate "+id+" --to "+to)
	c.Lab("restart", to)
	c.QWant("n3", "touch go; unum wait "+id+"; xargs < seen", "1 1 1")
}
