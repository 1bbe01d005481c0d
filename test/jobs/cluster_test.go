package jobs

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestThreeNodesAreOneComputer(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "mkdir /unum/d && echo one > /unum/d/f")
	if got := c.Must("n2", "cat /unum/d/f"); got != "one\n" {
		t.Fatalf("n2 reads %q", got)
	}
	c.Must("n1", "touch /tmp/"+c.Name)
	c.Must("n2", "test ! -e /tmp/"+c.Name) // the lab's --private-tmp
	// Rewritten in place and by rename, read at once elsewhere: never stale.
	for i := range 20 {
		want := fmt.Sprintf("round %d\n", i)
		if i%2 == 0 {
			c.Must("n1", fmt.Sprintf("echo round %d > /unum/d/f", i))
		} else {
			c.Must("n3", fmt.Sprintf("echo round %d > /unum/d/g && mv /unum/d/g /unum/d/f", i))
		}
		if got := c.Must("n2", "cat /unum/d/f"); got != want {
			t.Fatalf("n2 reads %q, want %q", got, want)
		}
	}
	// Appends from three nodes at once: none lost.
	var wg sync.WaitGroup
	for _, n := range []string{"n1", "n2", "n3"} {
		wg.Go(func() {
			if out, code := c.Sh(n, "i=0; while [ $i -lt 50 ]; do echo "+n+" $i >> /unum/d/log; i=$((i+1)); done"); code != 0 {
				t.Errorf("%s: %s", n, out)
			}
		})
	}
	wg.Wait()
	if got := strings.TrimSpace(c.Must("n2", "sort -u /unum/d/log | wc -l")); got != "150" {
		t.Fatalf("%s of 150 appended lines are there", got)
	}
	// Commands: where they run, what they see, how they end.
	if got := c.Must("n1", "cd /unum/d && UNUM run --on n2 sh -c 'hostname; pwd'"); got != "n2\n/unum/d\n" {
		t.Fatalf("run: %q", got)
	}
	for script, want := range map[string]int{
		"UNUM run --on n3 sh -c 'exit 7'":               7,
		"UNUM run --on n3 sh -c 'kill -9 $$'":           137,
		"UNUM run --on n3 /no/such":                     127,
		"UNUM run --on n3 /etc/passwd":                  126,
		"UNUM run --on n3 /etc":                         126,
		"UNUM run --on nowhere true":                    125,
		"UNUM sh -c 'exit 3'":                           3,
		"UNUM wait $(UNUM run --detach sh -c 'exit 5')": 5,
	} {
		if out, code := c.Sh("n1", script); code != want {
			t.Errorf("%s: exit code %d, want %d: %s", script, code, want, out)
		}
	}
	if out := c.Must("n2", "UNUM why $(UNUM run --detach true)"); !strings.Contains(out, "n1") || !strings.Contains(out, "n3") {
		t.Errorf("why: %s", out)
	}
	// Who looks for them with top or pgrep finds them, by name.
	const named = `cat /proc/[0-9]*/task/*/comm 2>/dev/null | sort -u`
	for _, name := range []string{"unum", "unum-guard", "unum-job", "unum-lab"} {
		if got := "\n" + c.Must("n1", named); !strings.Contains(got, "\n"+name+"\n") || strings.Contains(got, "\nexe\n") || strings.Contains(got, "\n5\n") {
			t.Errorf("no %s, or one without a name: %q", name, got)
		}
	}
	// Files are named after processes (name.$$): no two that live have one number.
	const numbered = `mkdir p && for n in n1 n2 n3; do for i in 1 2 3 4 5; do
		UNUM run --on $n sh -c 'mkdir p/$$ || exit; for i in $(seq 300); do [ $(ls p | wc -l) = 15 ] && exit; sleep 0.1; done' 2>&1 &
	done; done; wait; ls p | wc -l`
	if got := c.Must("n1", "cd /unum/d && "+numbered); got != "15\n" {
		t.Errorf("numbers of 15 shells: %s", got)
	}
	sweeps(t, c)
	orphan := asFiles(t, c)
	// Any one of three may die: files and writes go on, and so does a sweep.
	swept := sweepUnderLoss(t, c)
	printed := strings.TrimSpace(c.Must("n2", `id=$(UNUM run --detach --on n1 seq 1000); UNUM wait $id; echo $id`))
	c.Lab("kill", "n1")
	if got := c.Must("n2", "sort -u /unum/d/log | wc -l; echo after > /unum/d/after; sync /unum/d/after"); strings.TrimSpace(got) != "150" {
		t.Fatalf("after n1 died: %s", got)
	}
	if got := c.Must("n3", "cat /unum/d/after"); got != "after\n" {
		t.Fatalf("n3 reads %q", got)
	}
	swept()
	if got := c.Must("n3", "UNUM logs "+printed); got != string(harness.Seq(1, 1000)) {
		t.Errorf("what a job has printed on n1: %d bytes", len(got))
	}
	orphan()
	c.Lab("start", "n1")
	if got := c.Must("n1", "cat /unum/d/after"); got != "after\n" {
		t.Fatalf("n1 reads %q after its return", got)
	}
}
