package migration

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/test/harness"
)

// TestBalancerWithFailingTargets crowds n1 with jobs that use its scratch disk. In each round the target of the
// balancer's first move is killed or stalled, and a later move succeeds. No job may run twice or miss a file. The
// torture tier repeats that for ten minutes.
func TestBalancerWithFailingTargets(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 4)
	c.Q("n1", "unum balance on")
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	end := time.Now().Add(testenv.Pick(0, 0, 10*time.Minute))
	for round := 0; !t.Failed() && (round == 0 || time.Now().Before(end)); round++ {
		// A target that dies after it has taken the job over is the job's own node, so it is only stalled then.
		steps, kills := []migrate.Step{migrate.StepFits, migrate.StepReceived, migrate.StepRestored, migrate.StepYours}, random.IntN(2) == 0
		if !kills {
			steps = append(steps, migrate.StepTaken, migrate.StepComplete)
		}
		c.balanceWithFault(round, []string{"n2", "n3"}[random.IntN(2)], steps[random.IntN(len(steps))], kills)
	}
}

// stallFor exceeds the time after which a node counts as unresponsive.
const stallFor = 15 * time.Second

func (c scratchLab) balanceWithFault(round int, target string, step migrate.Step, kills bool) {
	c.T.Logf("round %d: %s at step %s; killed: %v", round, target, step, kills)
	jobs := map[string]string{}
	for i := range c.cpus {
		name := fmt.Sprintf("round%d-%d", round, i)
		jobs[name] = c.submit("n1", "unum submit bash pipeline.sh "+name)
	}
	if step == migrate.StepTaken || step == migrate.StepComplete {
		// The target then owns the job. A submitted job waits for its node only as long as it has run, so it must be older than the stall.
		time.Sleep(2 * stallFor)
	}
	release := harness.MigrationLab{Cluster: c.Cluster}.Hold(target, string(step), func() { c.openOnly("n1", target) })
	if kills {
		c.Lab("kill", target)
		release()
		c.Lab("start", target)
		c.equip(target)
	} else {
		c.Lab("pause", target)
		release()
		time.Sleep(stallFor)
		c.Lab("resume", target)
	}
	c.AwaitHealthy(c.T, "after the fault", harness.ThreeNodes...)
	c.openOnly(harness.ThreeNodes...)
	c.QUntil("n1", fmt.Sprintf("sleep 0.5; cat round%d-*.where | grep -q 'n[23]' && echo moved", round), "moved")
	for name := range jobs {
		c.Q("n1", "touch "+name+".stop")
	}
	for name, job := range jobs {
		c.QWant("n1", "unum wait "+job+"; unum logs "+job+" 2>&1; cat "+name+".runs", "0 wrong\nrun")
	}
}
