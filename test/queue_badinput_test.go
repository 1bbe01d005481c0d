package test

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestHarmfulJobs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := queueLab(t)
	t.Run("a name stays text", func(t *testing.T) {
		c := c.in(t)
		const name = `name=$(printf '%s\n%s' 'a;touch ran' '$(touch ran)'); `
		id := c.q("n1", name+sbatchID+`-H -J "$name" -o named --wrap 'srun -J "$SLURM_JOB_NAME" printenv SLURM_JOB_NAME'`)
		c.qWant("n2", "squeue -h -o %j | wc -l; scontrol show job -o "+id+" | wc -l", "1\n1")
		c.qWant("n2", "scontrol release "+id+"; unum wait "+id+"; cat named; sacct -nP -o JobName -j "+id+" | wc -l; test ! -e ran", "a;touch ran\n$(touch ran)\n3")
	})
	t.Run("a job kills each node that it runs on", func(t *testing.T) {
		c := c.in(t)
		id := c.q("n1", `unum submit --not-on n1 sh -c 'hostname >run$UNUM_STARTS; sync run$UNUM_STARTS; sleep 3600'`)
		for run := 1; run <= queuestate.MaxLosses; run++ {
			file := fmt.Sprint("run", run)
			c.qUntil("n1", "wc -l <"+file, "1")
			node := c.q("n1", "cat "+file)
			c.lab("kill", node)
			c.lab("start", node)
		}
		c.qUntil("n1", "unum why "+id+" | grep -c 'lost its node in 5 runs'; "+states(id)+"; ls run* | wc -l", "1\n1 PD\n5")
	})
}
