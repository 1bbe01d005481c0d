package cluster

import (
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSixtyNodes is large enough for two levels of load relays, and for a client that keeps only some nodes connected.
func TestSixtyNodes(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Cluster)
	largeCluster(t, 60)
}

func largeCluster(t *testing.T, nodes int) {
	c := harness.Up(t, nodes, "--clients", "1", "--timeout", "10m", "--resources", "cpus=1,mem=1GiB")
	last, count := "n"+strconv.Itoa(nodes), strconv.Itoa(nodes)
	sum := c.Must("n1", `mkdir /unum/d && cd /unum/d && head -c 3000000 /dev/urandom > shared && sha256sum shared`)

	// Each task holds its node's only CPU until all have started, so every node runs one. Only the submitter
	// counts them, because the nodes share this machine's processors.
	c.Must(last, `cd /unum/d && mkdir seen && j=$(UNUM submit --array 1-`+count+` --out /dev/null sh -c '
		echo "$$ $(sha256sum shared)" > seen/$UNUM_NODE
		until test -e all; do sleep 5; done') &&
		until test $(ls seen | wc -l) = `+count+`; do sleep 2; done && touch all && UNUM wait $j`)
	pids := map[string]bool{}
	for line := range strings.Lines(c.Must("n2", `cat /unum/d/seen/*`)) {
		pid, got, _ := strings.Cut(line, " ")
		if pids[pid] = true; got != sum {
			t.Errorf("a task read %q, want %q", got, sum)
		}
	}
	if len(pids) != nodes {
		t.Errorf("the tasks had %d different PIDs, want %d", len(pids), nodes)
	}

	for _, n := range []string{"n1", "n" + strconv.Itoa(nodes/2), last} {
		testenv.Await(t, n+" knows every load, and sees the client", func() bool {
			out, _ := c.Sh(n, `UNUM top | grep -c '^n[0-9]* .*/s'; UNUM nodes --json | grep -c '"alive": *true'`)
			return out == count+"\n"+strconv.Itoa(nodes+1)+"\n"
		})
	}
}
