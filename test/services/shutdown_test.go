package services

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// slowToStop creates a service that logs its life in /unum/NAME.log, and needs some seconds after SIGTERM.
func slowToStop(c *harness.Cluster, name string, seconds int, grace string) {
	c.Must("n1", fmt.Sprintf(`cd /unum; UNUM service create %s --grace %s -- sh -c \
		'exec >> %[1]s.log; trap "echo term; sleep %[3]d; echo saved; exit" TERM; echo start; while :; do sleep 1 & wait; done'`, name, grace, seconds))
}

// awaitSecondStart checks such a log once the service has started again.
func awaitSecondStart(c *harness.Cluster, name, want string) {
	c.T.Helper()
	harness.Until(c.T, name+" starts again", time.Minute, func() bool { return strings.Count(c.Must("n1", "cat /unum/"+name+".log"), "start") > 1 })
	c.Prints("n1", "xargs < /unum/"+name+".log", want)
}

func awaitEndedDaemons(c *harness.Cluster, n int) {
	c.T.Helper()
	harness.Until(c.T, "the daemons end", time.Minute, func() bool {
		out, _, _ := c.Unum(time.Minute, "lab", "status", "--name", c.Name)
		return strings.Count(out, "ended, code 0") == n
	})
}

func TestOnlyNodeStopsGracefully(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := harness.Up(t, 1)
	slowToStop(c, "app", 1, "1m")
	slowToStop(c, "stuck", 1000, "3s")
	c.Must("n1", "cd /; UNUM down")
	awaitEndedDaemons(c, 1)
	c.Lab("start", "n1")
	awaitSecondStart(c, "app", "start term saved start")
	awaitSecondStart(c, "stuck", "start term start")
}

func TestClusterStopsGracefully(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	harness.NeedQEMU(t)
	t.Parallel()
	c := harness.Up(t, 2, "--witness")
	slowToStop(c, "app", 12, "1m") // longer than a lease outlives the quorum
	g := c.TinyGuest("box")
	before := g.AwaitWrites("n1")
	c.Must("n1", `cd /unum; UNUM submit sh -c 'echo start >> job.log; until grep -q term app.log; do sleep 0.2; done'`)
	c.Must("n1", harness.UntilThere("/unum/job.log"))
	g.Matches("n1", "touch /run/u && mount --bind UNUM /run/u && "+harness.AsZora+"/run/u down --all", false, "sudo unum down --all")
	g.Matches("n3", "UNUM down --all", false, "server node")

	c.Must("n2", "cd /; UNUM down --all")
	awaitEndedDaemons(c, 3)
	c.Lab("kill", harness.ThreeNodes...)
	c.Lab("start", harness.ThreeNodes...)
	awaitSecondStart(c, "app", "start term saved start")
	awaitSecondStart(c, "job", "start start") // it would have ended if it had seen the service stop
	if g.AwaitWrites("n1").Boot == before.Boot {
		t.Error("the guest has not booted again")
	}

	c.Lab("kill", "n3")
	g.Matches("n1", "cd /; UNUM down --all; echo code $?", true, `(?s)n3.* (was not stopped|may still be running).*code 125`)
	awaitEndedDaemons(c, 2)
}
