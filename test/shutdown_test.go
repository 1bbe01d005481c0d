package test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// slowToStop creates a service that logs its life in /unum/NAME.log, and needs some seconds after SIGTERM.
func (c *cluster) slowToStop(name string, seconds int, grace string) {
	c.must("n1", fmt.Sprintf(`cd /unum; UNUM service create %s --grace %s -- sh -c \
		'exec >> %[1]s.log; trap "echo term; sleep %[3]d; echo saved; exit" TERM; echo start; while :; do sleep 1 & wait; done'`, name, grace, seconds))
}

// awaitSecondStart checks such a log once the service has started again.
func (c *cluster) awaitSecondStart(name, want string) {
	c.t.Helper()
	until(c.t, name+" starts again", time.Minute, func() bool { return strings.Count(c.must("n1", "cat /unum/"+name+".log"), "start") > 1 })
	c.prints("n1", "xargs < /unum/"+name+".log", want)
}

func (c *cluster) awaitEndedDaemons(n int) {
	c.t.Helper()
	until(c.t, "the daemons end", time.Minute, func() bool {
		out, _, _ := c.unum(time.Minute, "lab", "status", "--name", c.name)
		return strings.Count(out, "ended, code 0") == n
	})
}

func TestOnlyNodeStopsGracefully(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := up(t, 1)
	c.slowToStop("app", 1, "1m")
	c.slowToStop("stuck", 1000, "3s")
	c.must("n1", "cd /; UNUM down")
	c.awaitEndedDaemons(1)
	c.lab("start", "n1")
	c.awaitSecondStart("app", "start term saved start")
	c.awaitSecondStart("stuck", "start term start")
}

func TestClusterStopsGracefully(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	needQEMU(t)
	t.Parallel()
	c := up(t, 2, "--witness")
	c.slowToStop("app", 12, "1m") // longer than a lease outlives the quorum
	g := c.tinyGuest("box")
	before := g.writes("n1")
	c.must("n1", `cd /unum; UNUM submit sh -c 'echo start >> job.log; until grep -q term app.log; do sleep 0.2; done'`)
	c.must("n1", untilThere("/unum/job.log"))
	g.prints("n1", "touch /run/u && mount --bind UNUM /run/u && "+asZora+"/run/u down --all", false, "sudo unum down --all")
	g.prints("n3", "UNUM down --all", false, "storage node")

	c.must("n2", "cd /; UNUM down --all")
	c.awaitEndedDaemons(3)
	c.lab("kill", three...)
	c.lab("start", three...)
	c.awaitSecondStart("app", "start term saved start")
	c.awaitSecondStart("job", "start start") // it would have ended if it had seen the service stop
	if g.writes("n1").boot == before.boot {
		t.Error("the guest has not booted again")
	}

	c.lab("kill", "n3")
	g.prints("n1", "cd /; UNUM down --all; echo code $?", true, `(?s)n3.* (was not stopped|may still be running).*code 125`)
	c.awaitEndedDaemons(2)
}
