package services

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Two replicas print the numbers from 1 to 6 in turns, each when the test has seen the one before.
const countInTurns = `cd /unum; UNUM service create count --replicas 2 -- sh -c '
	say() { until [ -e go$1 ]; do sleep 0.05; done; echo $1; }
	if mkdir first 2>/dev/null; then say 1; say 3 >&2; say 5; else say 2 >&2; say 4; say 6; fi; exec sleep 999' >/dev/null 2>&1 || exit
for i in 1 2 3 4; do touch go$i; until UNUM service logs count 2>&1 | grep -q "| $i"; do sleep 0.05; done; done
UNUM service logs -f --tail 2 count >followed 2>&1 &
for i in 4 5 6; do touch go$i; until grep -qs "| $i" followed; do sleep 0.05; done; done
cat followed; kill $!`

func TestServiceLogs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := harness.Up(t, 3)
	want := func(node, script, numbers string) {
		t.Helper()
		if got := c.Must(node, "{ "+script+"; } 2>&1 | cut -d '|' -f 2 | xargs"); got != numbers+"\n" {
			t.Errorf("%s: %q, want %s", script, got, numbers)
		}
	}
	want("n1", countInTurns, "3 4 5 6")
	want("n2", "UNUM service logs count", "1 2 3 4 5 6")
	want("n2", "UNUM service logs count --tail 4 2>/dev/null", "4 5 6")
	want("n2", "UNUM service logs count --tail 0", "")
	want("n2", `UNUM service logs count -t 2>&1 | sort -k 3 | sed -n 's/ 20.*T.*Z//p'`, "1 2 3 4 5 6")
	lost := c.Must("n1", `UNUM service list count --json | sed -n 's/.*"node": "\(n[23]\)".*/\1/p' | head -c 2`)
	want("n1", "UNUM service scale count 0 >/dev/null 2>&1 && UNUM service logs count", "1 2 3 4 5 6")
	c.Lab("kill", lost)
	want("n1", "UNUM service logs count --tail 5", "2 3 4 5 6") // the copies have the times too
}
