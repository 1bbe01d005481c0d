package migration

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestJobsGoOnFromCheckpoints takes the power from a node with ten jobs that make checkpoints, and with four that have
// none yet, have lost theirs, were watched, or hold a lock. Torture tier: then each fault at each step of a checkpoint and a restore.
func TestJobsGoOnFromCheckpoints(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	t.Run("ten", func(t *testing.T) { tenGoOn(c.In(t)) })
	for _, step := range []string{"frozen", "dumped", "written", "put-back", "restored", "complete"} {
		for _, what := range []string{"criu", "daemon", "cut", "power"} {
			if hasCRIU := step != "written" && step != "put-back"; testenv.Runs(testenv.Torture) && (hasCRIU || what != "criu") {
				t.Run(what+"-at-"+step, func(t *testing.T) { checkpointFault(c.In(t), what, step) })
			}
		}
	}
}

func tenGoOn(c harness.MigrationLab) {
	jobs := map[string]string{}
	for i := range 10 {
		dir := fmt.Sprint("job", i)
		jobs[dir] = begin(c, dir, "RUN --checkpoint-every 5s"+plainBooks)
	}
	young := begin(c, "young", "RUN --checkpoint-every 1h"+books)
	bereft := begin(c, "bereft", "RUN --checkpoint-every 1h"+books)
	watched := begin(c, "watched", "RUN --checkpoint-every 1h"+plainBooks)
	checkpoint(c, watched)
	locked := begin(c, "locked", "RUN --checkpoint-every 1h"+books)
	checkpoint(c, locked)
	harness.Until(c.T, "what it has written is read", harness.MigrationLimit, func() bool {
		c.Must("n3", "cat /unum/watched/log")
		return checkpoint(c, "show "+watched).Doubt != ""
	})
	c.Must("n1", "rm -r /unum/.checkpoints/0/"+bereft)
	for _, job := range jobs {
		goesOn(c, job, 1)
	}
	follower, _, followed, _ := c.StartCaller("UNUM logs -f " + jobs["job0"] + " | awk '$1 > n + 1 { print \"gap after \" n } { n = $1 }'")
	mend := c.Inject(harness.MigrationFault{What: "power", Node: "n2"}, false)

	refuses(c, "UNUM wait "+watched, 125, "/unum/watched/log was read on node n3")
	refuses(c, "UNUM wait "+bereft, 125, "its checkpoint has been removed")
	for dir, job := range jobs {
		wentOn(c, job, "resumed from its checkpoint")
		balances(c, dir, job)
	}
	wentOn(c, young, "had no checkpoint yet, and restarted")
	balances(c, "young", young)
	// The other nodes of a lab have other device numbers, so only its user may resume this one.
	refuses(c, "UNUM wait "+locked, 125, "another device number")
	wentOn(c, locked, "unum restore "+locked)
	balances(c, "locked", c.Restore(locked+" 2>/unum/locked.warning"))
	c.Must("n1", "grep -q 'warning: .*may lose committed data' /unum/locked.warning")
	warns := func() bool {
		return strings.Contains(c.Must("n1", "UNUM status; true")+c.Must("n3", "UNUM status; true"), "changes-lost")
	}
	if warns() {
		c.T.Error("a node warns of changes that the jobs have made again")
	}
	balances(c, "watched", c.Restore("--force --on n3 "+watched))
	harness.Until(c.T, "it warns of the changes that somebody had seen", harness.MigrationLimit, warns)
	stopped := begin(c, "stopped", "UNUM run --detach --on n3 --checkpoint-every 1s sh -c 'trap exit TERM; touch ready; while :; do sleep 0.1; done'")
	wentOn(c, stopped, "was made")
	c.Must("n1", fmt.Sprintf("UNUM kill %s; UNUM wait %[1]s; UNUM checkpoint show %[1]s", stopped))
	if gaps, _ := io.ReadAll(followed); len(gaps) > 0 || follower.Wait() != nil {
		c.T.Errorf("who has followed its output: %s, %v", gaps, follower.ProcessState)
	}
	unsaved := begin(c, "unsaved", "UNUM run --detach --on n3 --checkpoint-every 1s sh -c 'exec 3>/run/own; touch ready; until [ -e stop ]; do sleep 0.1; done'")
	harness.Until(c.T, "ps says that it gets none", harness.MigrationLimit, func() bool {
		return strings.Contains(c.Must("n1", "UNUM ps 2>&1"), "job "+unsaved+" gets no checkpoint: it has /run/own open")
	})
	end(c, "unsaved", unsaved)
	harness.Until(c.T, "only the checkpoints are left that may be wanted", harness.MigrationLimit, func() bool {
		return c.Must("n1", "ls -v /unum/.checkpoints/0") == watched+"\n"+locked+"\n"+stopped+"\n"
	})
	mend()
	nothingLeft(c)
}

// wentOn waits until unum why says something of a job.
func wentOn(c harness.MigrationLab, job, says string) {
	c.T.Helper()
	harness.Until(c.T, "job "+job+" "+says, harness.MigrationLimit, func() bool { out, _ := c.Sh("n1", "UNUM why "+job); return strings.Contains(out, says) })
}

// checkpointFault has something happen to the node of a job at a step of its second checkpoint, or to the one that restores it.
// The job ends as if nothing had been.
func checkpointFault(c harness.MigrationLab, what, step string) {
	dir := what + "-at-" + step
	job := begin(c, dir, "RUN --not-on n1 --checkpoint-every 1h"+plainBooks)
	checkpoint(c, job)
	goesOn(c, job, 1)
	node, begin := "n2", func() { go c.Sh("n1", "UNUM checkpoint "+job) }
	if step == "put-back" || step == "restored" || step == "complete" {
		node, begin = "n3", func() { c.Inject(harness.MigrationFault{What: "power", Node: "n2"}, false)() }
	}
	release := c.Hold(node, step, begin)
	mend := c.Inject(harness.MigrationFault{What: what, Node: node}, false)
	release()
	if what == "cut" {
		wentOn(c, job, map[string]string{"n2": "incarnation 2", "n3": "incarnation 3"}[node])
	}
	mend()
	harness.Until(c.T, "it has its next checkpoint", harness.MigrationLimit, func() bool { _, code := c.Sh("n1", "UNUM checkpoint "+job); return code == 0 })
	if names := strings.Fields(c.Must("n1", "ls /unum/.checkpoints/0/"+job+" | grep -v ^pages-")); len(names) != 2 {
		c.T.Errorf("its directory has %q beside its pages", names)
	}
	balances(c, dir, job)
	nothingLeft(c)
}
