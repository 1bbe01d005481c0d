package test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestJobsGoOnFromCheckpoints takes the power from a node with ten jobs that make checkpoints, and with four that have
// none yet, have lost theirs, were watched, or hold a lock. Torture tier: then each fault at each step of a checkpoint and a restore.
func TestJobsGoOnFromCheckpoints(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	t.Run("ten", func(t *testing.T) { c.within(t).tenGoOn() })
	for _, step := range []string{"frozen", "dumped", "written", "put-back", "restored", "complete"} {
		for _, what := range []string{"criu", "daemon", "cut", "power"} {
			if hasCRIU := step != "written" && step != "put-back"; testenv.Runs(testenv.Torture) && (hasCRIU || what != "criu") {
				t.Run(what+"-at-"+step, func(t *testing.T) { c.within(t).checkpointFault(what, step) })
			}
		}
	}
}

func (c moves) tenGoOn() {
	jobs := map[string]string{}
	for i := range 10 {
		dir := fmt.Sprint("job", i)
		jobs[dir] = c.begin(dir, "RUN --checkpoint-every 5s"+plainBooks)
	}
	young := c.begin("young", "RUN --checkpoint-every 1h"+books)
	bereft := c.begin("bereft", "RUN --checkpoint-every 1h"+books)
	watched := c.begin("watched", "RUN --checkpoint-every 1h"+plainBooks)
	c.checkpoint(watched)
	locked := c.begin("locked", "RUN --checkpoint-every 1h"+books)
	c.checkpoint(locked)
	until(c.t, "what it has written is read", moveMends, func() bool {
		c.must("n3", "cat /unum/watched/log")
		return c.checkpoint("show "+watched).Doubt != ""
	})
	c.must("n1", "rm -r /unum/.checkpoints/0/"+bereft)
	for _, job := range jobs {
		c.goesOn(job, 1)
	}
	follower, _, followed, _ := c.caller("UNUM logs -f " + jobs["job0"] + " | awk '$1 > n + 1 { print \"gap after \" n } { n = $1 }'")
	mend := c.strike(moveFault{"power", "n2"}, false)

	c.refuses("UNUM wait "+watched, 125, "/unum/watched/log was read on node n3")
	c.refuses("UNUM wait "+bereft, 125, "its checkpoint has been removed")
	for dir, job := range jobs {
		c.wentOn(job, "resumed from its checkpoint")
		c.balances(dir, job)
	}
	c.wentOn(young, "had no checkpoint yet, and restarted")
	c.balances("young", young)
	// The other nodes of a lab have other device numbers, so only its user may resume this one.
	c.refuses("UNUM wait "+locked, 125, "another device number")
	c.wentOn(locked, "unum restore "+locked)
	c.balances("locked", c.restore(locked+" 2>/unum/locked.warning"))
	c.must("n1", "grep -q 'warning: .*may lose committed data' /unum/locked.warning")
	warns := func() bool {
		return strings.Contains(c.must("n1", "UNUM status; true")+c.must("n3", "UNUM status; true"), "changes-lost")
	}
	if warns() {
		c.t.Error("a node warns of changes that the jobs have made again")
	}
	c.balances("watched", c.restore("--force --on n3 "+watched))
	until(c.t, "it warns of the changes that somebody had seen", moveMends, warns)
	stopped := c.begin("stopped", "RUN --on n3 --checkpoint-every 1s sh -c 'trap exit TERM; touch ready; while :; do sleep 0.1; done'")
	c.wentOn(stopped, "was made")
	c.must("n1", fmt.Sprintf("UNUM kill %s; UNUM wait %[1]s; UNUM checkpoint show %[1]s", stopped))
	if gaps, _ := io.ReadAll(followed); len(gaps) > 0 || follower.Wait() != nil {
		c.t.Errorf("who has followed its output: %s, %v", gaps, follower.ProcessState)
	}
	unsaved := c.begin("unsaved", "RUN --on n3 --checkpoint-every 1s sh -c 'exec 3>/run/own; touch ready; until [ -e stop ]; do sleep 0.1; done'")
	until(c.t, "ps says that it gets none", moveMends, func() bool {
		return strings.Contains(c.must("n1", "UNUM ps 2>&1"), "job "+unsaved+" gets no checkpoint: it has /run/own open")
	})
	c.end("unsaved", unsaved)
	until(c.t, "only the checkpoints are left that may be wanted", moveMends, func() bool {
		return c.must("n1", "ls -v /unum/.checkpoints/0") == watched+"\n"+locked+"\n"+stopped+"\n"
	})
	mend()
	c.nothingLeft()
}

// wentOn waits until unum why says something of a job.
func (c moves) wentOn(job, says string) {
	c.t.Helper()
	until(c.t, "job "+job+" "+says, moveMends, func() bool { out, _ := c.sh("n1", "UNUM why "+job); return strings.Contains(out, says) })
}

// checkpointFault has something happen to the node of a job at a step of its second checkpoint, or to the one that restores it.
// The job ends as if nothing had been.
func (c moves) checkpointFault(what, step string) {
	dir := what + "-at-" + step
	job := c.begin(dir, "RUN --not-on n1 --checkpoint-every 1h"+plainBooks)
	c.checkpoint(job)
	c.goesOn(job, 1)
	node, begin := "n2", func() { go c.sh("n1", "UNUM checkpoint "+job) }
	if step == "put-back" || step == "restored" || step == "complete" {
		node, begin = "n3", func() { c.strike(moveFault{"power", "n2"}, false)() }
	}
	release := c.hold(node, step, begin)
	mend := c.strike(moveFault{what, node}, false)
	release()
	if what == "cut" {
		c.wentOn(job, map[string]string{"n2": "incarnation 2", "n3": "incarnation 3"}[node])
	}
	mend()
	until(c.t, "it has its next checkpoint", moveMends, func() bool { _, code := c.sh("n1", "UNUM checkpoint "+job); return code == 0 })
	if names := strings.Fields(c.must("n1", "ls /unum/.checkpoints/0/"+job+" | grep -v ^pages-")); len(names) != 2 {
		c.t.Errorf("its directory has %q beside its pages", names)
	}
	c.balances(dir, job)
	c.nothingLeft()
}
