package test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
)

// hostOf waits until a service with one replica runs on a node other than not, as seen from another.
func (c *cluster) hostOf(from, service, not string) string {
	c.t.Helper()
	return c.awaitService(from, service, "running elsewhere", func(s view.ServiceJSON) bool {
		return s.State == "running" && s.Replicas[0].Node != not
	}).Replicas[0].Node
}

// takeTurns checks that no writer of a log returns after another has begun, and returns their number.
func takeTurns(t *testing.T, log string) int {
	t.Helper()
	turns := slices.Compact(strings.Fields(log))
	if len(slices.Compact(slices.Sorted(slices.Values(turns)))) != len(turns) {
		t.Fatalf("two instances ran at once: %v", turns)
	}
	return len(turns)
}

// TestOneHolder aims partitions and pauses at the holders of an address, a single instance and a VM's disk. Each
// fault lasts until another node has taken over.
func TestOneHolder(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	t.Parallel()
	f := watchAddress(up(t, 3))
	// One log is outside /unum, so it also shows an instance that runs although its writes are fenced.
	outside := filepath.Join(t.TempDir(), "runs")
	f.must("n1", fmt.Sprintf(`set -e; cd /unum
		UNUM service create front --replicas 3 --port 8080:8000 --address %s -- python3 -m http.server 8000
		UNUM service create single -- sh -c 'me=$UNUM_NODE-$(date +%%s%%N); log() { while :; do echo $me >>$1; sleep 0.05; done; }; log runs & log %s'`,
		f.addr, outside))
	g := f.tinyGuest("box", "--patience 8s")
	holders := []func(from, not string) string{
		func(_, not string) string { return f.holder(not) },
		func(from, not string) string { return f.hostOf(from, "single", not) },
		func(from, not string) (node string) {
			until(t, "the guest runs elsewhere", hangLimit, func() bool { node = g.awaitState(from, "running").Node; return node != not })
			g.writes(from)
			return node
		},
	}
	faults := [][]string{{"cut"}, {"pause", "--daemon"}, {"pause"}}
	rounds := testenv.Pick(3, 3, 30)
	for round := range rounds {
		holder, fault := holders[round%3], faults[(round+round/3)%3]
		was := holder("n1", "")
		other := three[(slices.Index(three, was)+1)%3]
		f.lab(fault[0], append(fault[1:], was)...)
		began := time.Now()
		now := holder(other, was)
		t.Logf("%s, %v of %s: on %s after %v", []string{"address", "instance", "guest"}[round%3], fault, was, now, time.Since(began).Round(time.Millisecond))
		f.lab(map[string]string{"cut": "heal", "pause": "resume"}[fault[0]], was)
		f.healthyOn(t, "after the fault", three...)
		takeTurns(t, f.must(other, "cat /unum/runs"))
		log, err := os.ReadFile(outside)
		if err != nil {
			t.Fatal(err)
		}
		if slices.Equal(fault, []string{"pause"}) {
			// A paused machine resumes its jobs together with the shims that end them. Only their writes to /unum are fenced.
			os.Truncate(outside, 0)
		} else {
			takeTurns(t, string(log))
		}
	}
	g.writes("n1")
	if n := takeTurns(t, f.must("n1", "cat /unum/runs")); n < max(2, rounds/3) {
		t.Errorf("only %d instances have written", n)
	}
}
