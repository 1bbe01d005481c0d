package upgrade

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/restarts"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["pulse"] = pulseWorker }

// pulseWorker listens on port 8000, and keeps appending its start time and the present time to the file args[0].
func pulseWorker(args []string) int {
	log, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	go http.ListenAndServe(":8000", nil)
	for start := time.Now().UnixNano(); ; time.Sleep(50 * time.Millisecond) {
		fmt.Fprintln(log, start, time.Now().UnixNano())
	}
}

// pulseLab has a service of pulseWorkers with a floating address. Their log is outside /unum, so only a freeze interrupts it.
type pulseLab struct {
	harness.FloatingLab
	log string
}

func upWithPulses(t *testing.T, replicas int) pulseLab {
	log := filepath.Join(t.TempDir(), "pulses")
	c := pulseLab{harness.WatchAddress(harness.Up(t, 3)), log}
	c.Must("n1", fmt.Sprintf("cd /; UNUM service create web --replicas %d --port 8080:8000 --address %s -- env UNUM_TEST_WORKER=pulse %s %s",
		replicas, c.Addr, c.TestBinary(), log))
	return c
}

// pulseRun is what the log says about one process.
type pulseRun struct {
	start, last time.Time
	longestGap  time.Duration
}

// runs lists the processes in the order of their first pulses.
func (c pulseLab) runs() (all []pulseRun) {
	text, err := os.ReadFile(c.log)
	if err != nil {
		c.T.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var first, now int64
		if _, err := fmt.Sscan(line, &first, &now); err != nil || !strings.HasSuffix(line, "\n") { // it is being written
			break
		}
		start, at := time.Unix(0, first), time.Unix(0, now)
		i := slices.IndexFunc(all, func(r pulseRun) bool { return r.start.Equal(start) })
		if i < 0 {
			i, all = len(all), append(all, pulseRun{start: start, last: at})
		}
		all[i].longestGap, all[i].last = max(all[i].longestGap, at.Sub(all[i].last)), at
	}
	return all
}

// slowRestart is twice as long as a session, and as the takeover of an address.
const slowRestart = 10 * time.Second

func TestPlannedRestartDisturbsNoService(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	c := upWithPulses(t, 3)
	holder := c.Holder("")
	restart := func(node string, absence time.Duration) {
		t.Helper()
		c.Must(node, "cd /; UNUM down --keep")
		moved := func() bool { return !slices.Equal(c.Holders(), []string{holder}) }
		if harness.HoldsOften(absence, moved) {
			t.Fatalf("while %s has no daemon, %v have the address of %s", node, c.Holders(), holder)
		}
		c.Lab("start", node)
		back := time.Now()
		harness.Until(t, "three replicas run", time.Minute, func() bool {
			return len(slices.DeleteFunc(c.runs(), func(r pulseRun) bool { return r.last.Before(back) })) >= 3
		})
		// A freeze in a slow restart would last over five seconds.
		if runs := c.runs(); len(runs) != 3 || slices.ContainsFunc(runs, func(r pulseRun) bool { return r.longestGap > 4*time.Second }) {
			t.Fatalf("after %s had no daemon for %v, the replicas are %+v", node, absence, runs)
		}
		c.AwaitSuccess(node, "curl -s --noproxy '*' -m 5 http://"+c.Addr+":8080/")
		if moved() {
			t.Fatalf("after the restart of %s, %v have the address of %s", node, c.Holders(), holder)
		}
	}
	for _, absence := range []time.Duration{0, slowRestart} { // the second round extends the leases of adopted shims
		for _, node := range slices.Compact([]string{c.StateLeader("n1"), holder}) {
			restart(node, absence)
		}
	}
	if out := c.Must("n1", "UNUM events"); strings.Contains(out, "frozen") {
		t.Errorf("the events report a freeze:\n%s", out)
	}
}

func TestFailoverFollowsARestartThatNeverEnds(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	c := upWithPulses(t, 1)
	host, holder, began := c.HostOf("n1", "web", ""), c.Holder(""), time.Now()
	if holder != host { // the lab then still has a majority
		c.Must(holder, "UNUM drain "+holder)
		if other := c.Holder(holder); other != host {
			c.Must(other, "UNUM drain "+other)
			c.Holder(other)
			c.Must(other, "UNUM undrain "+other)
		}
		c.Must(holder, "UNUM undrain "+holder)
		began = time.Now()
	}
	if holder = c.Holder(""); holder != host {
		t.Fatalf("%s has the address, and %s the replica", holder, host)
	}
	c.Must(host, "cd /; UNUM down --keep")
	c.Holder(host)
	if waited := time.Since(began); waited < restarts.Grace {
		t.Errorf("the address has moved after %v", waited)
	}
	harness.Until(t, "another replica runs", time.Minute, func() bool { return len(c.runs()) == 2 })
	c.Lab("start", host)
	harness.Until(t, "the old replica is killed", time.Minute, func() bool {
		out, _ := c.Sh(host, "cat /proc/[0-9]*/environ 2>/dev/null | tr '\\0' '\\n' | grep -cx UNUM_TEST_WORKER=pulse")
		return strings.TrimSpace(out) == "0"
	})
	runs := c.runs()
	if ran := runs[0].last.Sub(began); ran < restarts.Grace-5*time.Second || !runs[0].last.Before(runs[1].start) {
		t.Errorf("the old replica ran for %v after the hand-over, and its successor started after %v", ran, runs[1].start.Sub(began))
	}
	t.Logf("failover after %v", runs[1].start.Sub(began))
}
