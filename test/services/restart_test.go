package services

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestPlannedRestartKeepsConnections has clients in containers and on the nodes that fail at the first error. Each keeps one
// connection to a server, and opens further ones by its name.
func TestPlannedRestartKeepsConnections(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := upWithPeerImage(t)
	c.Must("n1", c.Script("IMAGE=$app UNUM apply "+c.Home+"/restart.yaml"))
	nodes := []string{"n1", "n2", "n3"}
	logs := "UNUM service logs pool-client"
	for _, n := range nodes {
		c.AwaitSuccess(n, c.Home+"/bin/peer tcp 127.0.0.1:7100")
		logs += "; UNUM logs " + strings.TrimSpace(c.Must(n, "cd /; UNUM run --detach --on "+n+" "+c.Home+"/bin/peer hold 127.0.0.1:7100"))
	}
	// awaitProgress waits until each of the six clients has printed a further line. A client prints its ID in each.
	awaitProgress := func(when string) {
		t.Helper()
		var now map[string]int
		count := func() {
			now = map[string]int{}
			for line := range strings.Lines(c.Must("n1", logs)) {
				_, id, ok := strings.Cut(line, "alive ")
				if !ok {
					t.Fatalf("%s: a client has failed: %s", when, line)
				}
				now[strings.Fields(id)[0]]++
			}
		}
		count()
		seen := now
		harness.Until(t, when+": the clients continue", 2*time.Minute, func() bool {
			count()
			advanced := 0
			for id, lines := range now {
				if lines > seen[id] {
					advanced++
				}
			}
			return advanced >= 6
		})
		if len(now) != 6 {
			t.Fatalf("%s: %d clients have run: %v", when, len(now), now)
		}
	}
	awaitProgress("at the start")
	for _, n := range append(nodes, "n1") { // the last passes on connections that it has inherited
		c.Lab("restart", "--planned", n)
		awaitProgress("after the restart of " + n)
	}
	t.Logf("the longest pauses:\n%s", c.Must("n1", "{ "+logs+"; } | sed 's/.*alive //' | sort -k1,1 -k2,2gr | sort -uk1,1"))
	for _, n := range nodes {
		if out, code := c.Sh(n, "pgrep -f '^unum-keeper'"); code == 0 {
			t.Errorf("a keeper is left on %s: %s", n, out)
		}
	}
}
