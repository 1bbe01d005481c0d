package migration

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestStalledTargetLosesNoJob stops the target's daemon at a step until the others take the node for dead, or its
// CRIU for good. The job must run once, on either node. Torture tier: each step.
func TestStalledTargetLosesNoJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	lab := upForMoves(t)
	stall := func(name, step, flags string, during func(c harness.MigrationLab)) {
		t.Run(name+"-at-"+step, func(t *testing.T) {
			c, dir := lab.In(t), name+"-at-"+step
			job := begin(c, dir, "UNUM run --detach --not-on n1 --not-on n3 "+flags+" flock lock /unum/bin/counter ready 40")
			said, release := c.HoldMigration(holderOf(step), step, "''", job, "n3")
			if name == "criu" {
				c.Must("n3", "kill -STOP $(pgrep -o -f 'cri[u]')")
			} else {
				c.Lab("pause", "--daemon", "n3")
			}
			release()
			during(c)
			t.Log(<-said)
			c.AwaitHealthy(t, "after the stall", harness.ThreeNodes...)
			counted(c, dir, job)
			nothingLeft(c)
		})
	}
	for _, s := range precopySteps {
		if testenv.Runs(testenv.Torture) || s[0] == "taken" || s[0] == "complete" {
			stall("daemon", s[0], "", func(c harness.MigrationLab) {
				defer c.Lab("resume", "n3")
				c.AwaitCondition("n2", "member-dead")
			})
		}
	}
	for _, step := range []string{"taken", "complete"} {
		stall("criu", step, "--restart", func(harness.MigrationLab) {})
	}
}
