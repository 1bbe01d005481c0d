package queue

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/test/harness"
)

func TestHarmfulJobs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	t.Run("a name stays text", func(t *testing.T) {
		c := c.In(t)
		const name = `name=$(printf '%s\n%s' 'a;touch ran' '$(touch ran)'); `
		id := c.Q("n1", name+sbatchID+`-H -J "$name" -o named --wrap 'srun -J "$SLURM_JOB_NAME" printenv SLURM_JOB_NAME'`)
		c.QWant("n2", "squeue -h -o %j | wc -l; scontrol show job -o "+id+" | wc -l", "1\n1")
		c.QWant("n2", "scontrol release "+id+"; unum wait "+id+"; cat named; sacct -nP -o JobName -j "+id+" | wc -l; test ! -e ran", "a;touch ran\n$(touch ran)\n3")
	})
	t.Run("a job kills each node that it runs on", func(t *testing.T) {
		c := c.In(t)
		id := c.Q("n1", `unum submit --not-on n1 sh -c 'hostname >run$UNUM_STARTS; sync run$UNUM_STARTS; sleep 3600'`)
		for run := 1; run <= queuestate.MaxLosses; run++ {
			file := fmt.Sprint("run", run)
			c.QUntil("n1", "wc -l <"+file, "1")
			node := c.Q("n1", "cat "+file)
			c.Lab("kill", node)
			c.Lab("start", node)
		}
		c.QUntil("n1", "unum why "+id+" | grep -c 'lost its node in 5 runs'; "+harness.CountStates(id)+"; ls run* | wc -l", "1\n1 PD\n5")
	})
}
