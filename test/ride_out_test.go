package test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// runLogger is a job that keeps logging the name of its run outside /unum, where no fencing hides a second run.
type runLogger struct {
	*cluster
	id, log string
}

// tick starts a runLogger with a command such as "submit".
func (c *cluster) tick(node, how string) runLogger {
	c.t.Helper()
	k := runLogger{cluster: c, log: filepath.Join(c.t.TempDir(), "runs")}
	k.id = c.q(node, "unum "+how+` -- sh -c 'me=$UNUM_NODE-$(date +%s%N); until [ -e $0.end ]; do echo $me >>$0; sleep 0.1; done' `+k.log)
	k.advances()
	return k
}

func (k runLogger) text() string {
	b, _ := os.ReadFile(k.log)
	return string(b)
}

// advances waits until the job runs, and returns its node.
func (k runLogger) advances() string {
	k.t.Helper()
	was := len(k.text())
	until(k.t, "job "+k.id+" runs", hangLimit, func() bool { return len(k.text()) > was })
	node, _, _ := strings.Cut(k.text()[was:], "-")
	return node
}

func (k runLogger) runs() int { return takeTurns(k.t, k.text()) }

func (k runLogger) wantRuns(n int) {
	k.t.Helper()
	if k.advances(); k.runs() != n {
		k.t.Errorf("job %s has started %d times, want %d", k.id, k.runs(), n)
	}
}

// awaitFrozen waits until the log has not grown for two seconds.
func (k runLogger) awaitFrozen() {
	k.t.Helper()
	until(k.t, "job "+k.id+" is frozen", hangLimit, func() bool {
		st, err := os.Stat(k.log)
		return err == nil && time.Since(st.ModTime()) > 2*time.Second
	})
}

func (k runLogger) finish(node string) { k.q(node, "touch "+k.log+".end; unum wait "+k.id) }

// TestJobsRideOutOutages uses the default patience.
func TestJobsRideOutOutages(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Jobs)
	t.Parallel()
	c := queueLab(t)
	c.q("n1", "unum drain n1; unum drain n2")
	pinned, once := c.tick("n1", "submit --cpus 0.5 --on n3"), c.tick("n1", "submit --cpus 0.5 --no-restart")
	hasty, unwanted := c.tick("n1", "submit --cpus 0.5 --patience 3s"), c.tick("n1", "run -d --restart --not-on n1,n2")
	patient, service := c.tick("n1", "service create -d patient --patience 10m"), c.tick("n1", "service create -d plain")
	c.q("n1", "unum undrain n1; unum undrain n2")

	c.lab("cut", "n3")
	until(t, "the service and the hasty job run elsewhere", hangLimit, func() bool { return service.runs() == 2 && hasty.runs() == 2 })
	c.qUntil("n1", "unum why "+pinned.id+" | grep -c 'n3 has been unresponsive.*as soon as another node can take it'", "1")
	c.qUntil("n1", "unum kill -HUP "+unwanted.id+" 2>&1 | grep -o 'only TERM and KILL'", "only TERM and KILL")
	c.qFails("n1", "unum kill "+unwanted.id+" && unum wait "+unwanted.id, 125, "killed")
	pinned.awaitFrozen()
	last := unwanted.text()
	c.lab("heal")
	unharmed := func() {
		t.Helper()
		c.healthyOn(t, "after the outage", three...)
		for k, runs := range map[runLogger]int{pinned: 1, once: 1, patient: 1, hasty: 2, service: 2} {
			k.wantRuns(runs)
		}
	}
	unharmed()

	c.lab("cut", "n1")
	c.lab("cut", "n2")
	service.awaitFrozen()
	pinned.awaitFrozen()
	c.lab("heal")
	unharmed()
	if unwanted.text() != last {
		t.Error("the killed job has run again")
	}
	pinned.finish("n2")
	once.finish("n2")
}

// TestOneHolderAroundThePatience lets a node return before, at and after the moment of its job's replacement.
func TestOneHolderAroundThePatience(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	const patience = 10 * time.Second
	c := queueLab(t)
	k := c.tick("n1", fmt.Sprint("service create -d single --patience ", patience))
	rounds, kept := testenv.Pick(5, 5, 30), 0
	for round := range rounds {
		node, before := k.advances(), k.runs()
		fault := [][]string{{"cut", "heal"}, {"pause", "resume", "--daemon"}}[round%2]
		c.lab(fault[0], append(fault[2:], node)...)
		switch round {
		case 0:
			k.awaitFrozen()
		case 1:
			until(t, "it is replaced", hangLimit, func() bool { return k.runs() > before })
		default: // the length of the fault is the input
			time.Sleep(patience - 3*time.Second + 5*time.Second*time.Duration(round-2)/time.Duration(rounds-2))
		}
		c.lab(fault[1], node)
		c.healthyOn(t, "after the fault", three...)
		c.hostOf(node, "single", "")
		if k.advances(); k.runs() == before {
			kept++
		}
	}
	if t.Logf("it continued after %d of %d outages", kept, rounds); kept == 0 {
		t.Error("no outage was shorter than the patience")
	}
}

// TestOnlyNodeStalls checks that a service and a guest survive the stall of the only daemon.
func TestOnlyNodeStalls(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := up(t, 1)
	c.installCommands("n1")
	c.must("n1", "mkdir /unum/q")
	k := c.tick("n1", "service create single")
	g := c.tinyGuest("box")
	boot := g.writes("n1").boot
	c.lab("pause", "--daemon", "n1")
	k.awaitFrozen()
	c.lab("resume", "n1")
	k.wantRuns(1)
	if g.writes("n1").boot != boot {
		t.Error("the guest has booted again")
	}
}
