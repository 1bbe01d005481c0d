package jobs

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// hold starts a command that does not end on a node, from that node, so that
// nobody else knows of it but by the record; and waits until the record does.
func hold(c *harness.Cluster, node, asked string) (id string) {
	c.T.Helper()
	cmd := exec.Command(c.Bin, "lab", "exec", "--name", c.Name, node, "--", c.Bin, "run", "--on", node, "sleep", "7654321")
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { cmd.Wait() }) // it ends with its node
	harness.Until(c.T, "the command on "+node+" runs", 20*time.Second, func() bool {
		for _, j := range c.Jobs(asked, "ps --json") {
			if j.Node == node && j.State == "running" && strings.Contains(j.Command, "7654321") {
				id = strconv.FormatUint(j.ID, 10)
			}
		}
		return id != ""
	})
	// A node tells the record of its jobs in their order, and one that has ended
	// is shown by the record alone.
	mark := "told-" + id
	c.Must(node, "UNUM run --on "+node+" echo "+mark)
	harness.Until(c.T, "the record knows the command on "+node, 20*time.Second, func() bool {
		for _, j := range c.Jobs(asked, "ps --all --json") {
			if j.State == "exited" && strings.Contains(j.Command, mark) {
				return true
			}
		}
		return false
	})
	return id
}

// lost checks that the jobs, by id, become lost, and that who waits is told.
func lost(c *harness.Cluster, asked string, ids ...string) {
	c.T.Helper()
	state := map[string]string{}
	harness.Until(c.T, "the jobs are lost", 40*time.Second, func() bool {
		clear(state)
		for _, j := range c.Jobs(asked, "ps --all --json") {
			state[strconv.FormatUint(j.ID, 10)] = j.State
		}
		for _, id := range ids {
			if state[id] != "lost" {
				return false
			}
		}
		return true
	})
	for _, id := range ids {
		if out, code := c.Sh(asked, "timeout 30 UNUM wait "+id); code != 125 || !strings.Contains(out, "lost") {
			c.T.Errorf("wait %s: exit code %d: %s", id, code, out)
		}
	}
}

// TestJobsOfTheDeadAreLost: whoever dies, in whatever company, and whether it
// comes back or not, its commands do not stay in the process table.
func TestJobsOfTheDeadAreLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 3, "--patience", "0")
	// Two at once: for a while nobody can lead the record and note the deaths.
	j1, j2 := hold(c, "n1", "n3"), hold(c, "n2", "n3")
	c.Lab("kill", "n1", "n2")
	c.Lab("start", "n2")
	lost(c, "n3", j1, j2)
	// All: nobody is left who has seen a death.
	c.Lab("start", "n1")
	j1, j3 := hold(c, "n1", "n2"), hold(c, "n3", "n2")
	c.Lab("kill", "n1", "n2", "n3")
	c.Lab("start", "n1", "n2", "n3")
	lost(c, "n2", j1, j3)
}
