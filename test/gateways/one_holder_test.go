package gateways

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestOneHolder aims partitions and pauses at the holders of an address, a single instance and a VM's disk. Each
// fault lasts until another node has taken over.
func TestOneHolder(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	t.Parallel()
	f := harness.WatchAddress(harness.Up(t, 3))
	// One log is outside /unum, so it also shows an instance that runs although its writes are fenced.
	outside := filepath.Join(t.TempDir(), "runs")
	f.Must("n1", fmt.Sprintf(`set -e; cd /unum
		UNUM service create front --replicas 3 --port 8080:8000 --address %s -- python3 -m http.server 8000
		UNUM service create single -- sh -c 'me=$UNUM_NODE-$(date +%%s%%N); log() { while :; do echo $me >>$1; sleep 0.05; done; }; log runs & log %s'`,
		f.Addr, outside))
	g := f.TinyGuest("box", "--patience 8s")
	holders := []func(from, not string) string{
		func(_, not string) string { return f.Holder(not) },
		func(from, not string) string { return f.HostOf(from, "single", not) },
		func(from, not string) (node string) {
			harness.Until(t, "the guest runs elsewhere", harness.HangLimit, func() bool { node = g.AwaitState(from, "running").Node; return node != not })
			g.AwaitWrites(from)
			return node
		},
	}
	faults := [][]string{{"cut"}, {"pause", "--daemon"}, {"pause"}}
	rounds := testenv.Pick(3, 3, 30)
	for round := range rounds {
		holder, fault := holders[round%3], faults[(round+round/3)%3]
		was := holder("n1", "")
		other := harness.ThreeNodes[(slices.Index(harness.ThreeNodes, was)+1)%3]
		f.Lab(fault[0], append(fault[1:], was)...)
		began := time.Now()
		now := holder(other, was)
		t.Logf("%s, %v of %s: on %s after %v", []string{"address", "instance", "guest"}[round%3], fault, was, now, time.Since(began).Round(time.Millisecond))
		f.Lab(map[string]string{"cut": "heal", "pause": "resume"}[fault[0]], was)
		f.AwaitHealthy(t, "after the fault", harness.ThreeNodes...)
		harness.CheckTakeTurns(t, f.Must(other, "cat /unum/runs"))
		log, err := os.ReadFile(outside)
		if err != nil {
			t.Fatal(err)
		}
		if slices.Equal(fault, []string{"pause"}) {
			// A paused machine resumes its jobs together with the shims that end them. Only their writes to /unum are fenced.
			os.Truncate(outside, 0)
		} else {
			harness.CheckTakeTurns(t, string(log))
		}
	}
	g.AwaitWrites("n1")
	if n := harness.CheckTakeTurns(t, f.Must("n1", "cat /unum/runs")); n < max(2, rounds/3) {
		t.Errorf("only %d instances have written", n)
	}
}
