package harness

import (
	"slices"
	"strings"
	"testing"
)

// UpForQueue makes a lab whose three nodes each offer two CPUs to the queue, whatever the machine has. /run/bin holds unum
// and the Slurm commands for every user.
func UpForQueue(t *testing.T) *Cluster {
	t.Helper()
	c := Up(t, 3, "--resources", "cpus=2,mem=2GiB,gpu=1")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.InstallCommands(n)
	}
	c.Must("n1", "mkdir -m 1777 /unum/q")
	return c
}

// InstallCommands puts unum and the Slurm commands into a node's /run/bin.
func (c *Cluster) InstallCommands(node string) {
	c.T.Helper()
	c.Must(node, "mkdir -p /run/bin && touch /run/bin/unum && mount --bind UNUM /run/bin/unum && /run/bin/unum slurm install /run/bin")
}

// InQueue prefixes a script so that it runs in /unum/q, with /run/bin in its path.
const InQueue = "PATH=/run/bin:$PATH; cd /unum/q; "

// Q runs a script with the prefix InQueue. The script must succeed; Q returns its output without the last newline.
func (c *Cluster) Q(node, script string) string {
	c.T.Helper()
	return strings.TrimSuffix(c.Must(node, InQueue+"set -e; "+script), "\n")
}

// QWant checks the output of Q.
func (c *Cluster) QWant(node, script, want string) {
	c.T.Helper()
	if got := c.Q(node, script); got != want {
		c.T.Errorf("%s: %s printed %q, want %q", node, script, got, want)
	}
}

// QFails runs a script that must end with an exit code and mention some words.
func (c *Cluster) QFails(node, script string, code int, words ...string) {
	c.T.Helper()
	out, got := c.Sh(node, InQueue+script)
	if got != code || slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(out, w) }) {
		c.T.Errorf("%s: %s: exit code %d and %q, want %d and %q", node, script, got, out, code, words)
	}
}

// QUntil repeats a script with the prefix InQueue until it prints want.
func (c *Cluster) QUntil(node, script, want string) {
	c.T.Helper()
	var got string
	if !Holds(HangLimit, func() bool { got, _ = c.Sh(node, InQueue+script); return strings.TrimSuffix(got, "\n") == want }) {
		queue, _ := c.Sh(node, "UNUM queue | head -30")
		c.T.Fatalf("%s: %s prints %q, want %q\n%s", node, script, got, want, queue)
	}
}

// CountStates is a script that counts a job's tasks by their state, as in "6 R 1 PD".
func CountStates(id string) string {
	return "echo $(squeue -h -j " + id + " -o %t | sort -r | uniq -c)"
}
