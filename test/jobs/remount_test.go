package jobs

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestNoJobWithoutTheMount ends the daemon in each way that takes /unum along. A job that ran on
// would get errors, or write into the bare directory, and could still exit with 0.
func TestNoJobWithoutTheMount(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 1)
	const start = "UNUM up -d --config '' --log-file /var/lib/unum/log"
	detach := func(dir, script string) string {
		t.Helper()
		job := strings.TrimSpace(c.Must("n1", "rm -f /run/ready; cd "+dir+"; UNUM run --detach sh -c '"+script+"'"))
		c.Must("n1", "until test -e /run/ready; do sleep 0.02; done")
		return job
	}
	ended := func(job, why string) {
		t.Helper()
		if r := c.Run("n1", "UNUM wait "+job); r.Code != 125 || !strings.Contains(r.Err, why) {
			t.Errorf("job %s should have been ended because %q: %v", job, why, r)
		}
	}
	const idle = ": > /run/ready; exec sleep 1000"

	holders := []string{
		detach("/unum", idle),
		detach("/", "exec 3> /unum/open; "+idle),
		detach("/", `cp /bin/sh /unum/sh; exec /unum/sh -c ": > /run/ready; sleep 1000; true"`),
	}
	waits := detach("/", ": > /run/ready; until test -e /run/go; do sleep 0.02; done; echo reattached > /unum/out")
	if r := c.Run("n1", "UNUM down && touch /run/go && ! pgrep -fx 'sleep 1000'"); r.Code != 0 || !strings.Contains(r.Err, "3 ended, 1 left") {
		t.Errorf("down: %v", r)
	}
	if out := c.Must("n1", start); !strings.Contains(out, "without systemd's unit") {
		t.Errorf("up -d does not say that nothing starts the node at boot: %s", out)
	}
	for _, job := range holders {
		ended(job, "the daemon was stopped, which unmounts /unum, and the job had its working directory or an open file there")
	}
	if out := c.Must("n1", "UNUM wait "+waits+" && cat /unum/out"); out != "reattached\n" {
		t.Errorf("the paused job wrote %q", out)
	}

	// The guard dies too, so the mount is lost on any kernel.
	stranded := detach("/", idle)
	c.Must("n1", `pid=$(cat /run/unum/unum.pid); kill -STOP $pid; kill -KILL $(pgrep -f '^unum-guard ') $pid
		while kill -0 $pid 2>/dev/null; do sleep 0.02; done; `+start)
	ended(stranded, "it lost /unum when the node's daemon ended")

	if testenv.Runs(testenv.Torture) { // the guard waits 30 s for the next daemon
		c.Must("n1", "UNUM patience 0 && UNUM down && "+start) // the guard of a new mount learns it at once
		orphan := detach("/", idle)
		c.Must("n1", "kill -KILL $(cat /run/unum/unum.pid); while pgrep -fx 'sleep 1000' >/dev/null; do sleep 0.2; done")
		c.Must("n1", start)
		ended(orphan, "it lost /unum when the node's daemon ended")
	}

	// What the package does before its removal, with and without a daemon.
	running := detach("/", idle)
	c.Must("n1", "UNUM down --drain && ! pgrep -fx 'sleep 1000' && "+start)
	ended(running, "unum down --drain")
	detach("/", idle)
	if r := c.Run("n1", "UNUM down && UNUM down --drain"); r.Code != 1 || !strings.Contains(r.Out, "(sleep)") {
		t.Errorf("down --drain does not name the paused job that it kills: %v", r)
	}
	c.Must("n1", "while pgrep -fx 'sleep 1000'; do sleep 0.02; done")
}
