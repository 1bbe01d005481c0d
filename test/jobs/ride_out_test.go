package jobs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// runLogger is a job that keeps logging the name of its run outside /unum, where no fencing hides a second run.
type runLogger struct {
	*harness.Cluster
	id, log string
}

// tick starts a runLogger with a command such as "submit".
func tick(c *harness.Cluster, node, how string) runLogger {
	c.T.Helper()
	k := runLogger{Cluster: c, log: filepath.Join(c.T.TempDir(), "runs")}
	k.id = c.Q(node, "unum "+how+` -- sh -c 'me=$UNUM_NODE-$(date +%s%N); until [ -e $0.end ]; do echo $me >>$0; sleep 0.1; done' `+k.log)
	k.advances()
	return k
}

func (k runLogger) text() string {
	b, _ := os.ReadFile(k.log)
	return string(b)
}

// advances waits until the job runs, and returns its node.
func (k runLogger) advances() string {
	k.T.Helper()
	was := len(k.text())
	harness.Until(k.T, "job "+k.id+" runs", harness.HangLimit, func() bool { return len(k.text()) > was })
	node, _, _ := strings.Cut(k.text()[was:], "-")
	return node
}

func (k runLogger) runs() int { return harness.CheckTakeTurns(k.T, k.text()) }

func (k runLogger) wantRuns(n int) {
	k.T.Helper()
	if k.advances(); k.runs() != n {
		k.T.Errorf("job %s has started %d times, want %d", k.id, k.runs(), n)
	}
}

// awaitFrozen waits until the log has not grown for two seconds.
func (k runLogger) awaitFrozen() {
	k.T.Helper()
	harness.Until(k.T, "job "+k.id+" is frozen", harness.HangLimit, func() bool {
		st, err := os.Stat(k.log)
		return err == nil && time.Since(st.ModTime()) > 2*time.Second
	})
}

func (k runLogger) finish(node string) { k.Q(node, "touch "+k.log+".end; unum wait "+k.id) }

// TestJobsRideOutOutages uses the default patience.
func TestJobsRideOutOutages(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Jobs)
	t.Parallel()
	c := harness.UpForQueue(t)
	c.Q("n1", "unum drain n1; unum drain n2")
	pinned, once := tick(c, "n1", "submit --cpus 0.5 --on n3"), tick(c, "n1", "submit --cpus 0.5 --no-restart")
	hasty, unwanted := tick(c, "n1", "submit --cpus 0.5 --patience 3s"), tick(c, "n1", "run -d --restart --not-on n1,n2")
	patient, service := tick(c, "n1", "service create -d patient --patience 10m"), tick(c, "n1", "service create -d plain")
	c.Q("n1", "unum undrain n1; unum undrain n2")

	c.Lab("cut", "n3")
	harness.Until(t, "the service and the hasty job run elsewhere", harness.HangLimit, func() bool { return service.runs() == 2 && hasty.runs() == 2 })
	c.QUntil("n1", "unum why "+pinned.id+" | grep -c 'n3 has been unresponsive.*as soon as another node can take it'", "1")
	c.QUntil("n1", "unum kill -HUP "+unwanted.id+" 2>&1 | grep -o 'only TERM and KILL'", "only TERM and KILL")
	c.QFails("n1", "unum kill "+unwanted.id+" && unum wait "+unwanted.id, 125, "killed")
	pinned.awaitFrozen()
	last := unwanted.text()
	c.Lab("heal")
	unharmed := func() {
		t.Helper()
		c.AwaitHealthy(t, "after the outage", harness.ThreeNodes...)
		for k, runs := range map[runLogger]int{pinned: 1, once: 1, patient: 1, hasty: 2, service: 2} {
			k.wantRuns(runs)
		}
	}
	unharmed()

	c.Lab("cut", "n1")
	c.Lab("cut", "n2")
	service.awaitFrozen()
	pinned.awaitFrozen()
	c.Lab("heal")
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
	c := harness.UpForQueue(t)
	k := tick(c, "n1", fmt.Sprint("service create -d single --patience ", patience))
	rounds, kept := testenv.Pick(5, 5, 30), 0
	for round := range rounds {
		node, before := k.advances(), k.runs()
		fault := [][]string{{"cut", "heal"}, {"pause", "resume", "--daemon"}}[round%2]
		c.Lab(fault[0], append(fault[2:], node)...)
		switch round {
		case 0:
			k.awaitFrozen()
		case 1:
			harness.Until(t, "it is replaced", harness.HangLimit, func() bool { return k.runs() > before })
		default: // the length of the fault is the input
			time.Sleep(patience - 3*time.Second + 5*time.Second*time.Duration(round-2)/time.Duration(rounds-2))
		}
		c.Lab(fault[1], node)
		c.AwaitHealthy(t, "after the fault", harness.ThreeNodes...)
		c.HostOf(node, "single", "")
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
	c := harness.Up(t, 1)
	c.InstallCommands("n1")
	c.Must("n1", "mkdir /unum/q")
	k := tick(c, "n1", "service create single")
	g := c.TinyGuest("box")
	boot := g.AwaitWrites("n1").Boot
	c.Lab("pause", "--daemon", "n1")
	k.awaitFrozen()
	c.Lab("resume", "n1")
	k.wantRuns(1)
	if g.AwaitWrites("n1").Boot != boot {
		t.Error("the guest has booted again")
	}
}
