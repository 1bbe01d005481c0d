package files

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Volumes on three nodes: each is written and read everywhere, goes on when the node
// that leads it dies, and is there when all power was lost; one that was being made or
// deleted when its node died is brought to its end by another.
func TestVolumes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3)
	type vol struct{ Name, State, Mount, Leader string }
	list := func(node string) (out []vol) {
		t.Helper()
		if err := json.Unmarshal([]byte(c.Must(node, "UNUM volume list --json")), &out); err != nil {
			t.Fatal(err)
		}
		return out
	}
	if got := c.Must("n1", "UNUM volume create a && mkdir /unum/d && cd /unum/d && UNUM volume create b --at b"); got != "/unum/a\n/unum/d/b\n" {
		t.Fatalf("create says %q", got)
	}
	write := func(round int, nodes ...string) {
		t.Helper()
		var wg sync.WaitGroup
		for _, n := range nodes {
			wg.Go(func() {
				if out, code := c.Sh(n, fmt.Sprintf("for v in a d/b; do echo %s %d >> /unum/$v/log && sync /unum/$v/log || exit 1; done", n, round)); code != 0 {
					t.Errorf("%s: %s", n, out)
				}
			})
		}
		wg.Wait()
	}
	lines := 0
	whole := func(more int, nodes ...string) {
		t.Helper()
		lines += more
		want := fmt.Sprintf("%d\n%d\n", lines, lines)
		for _, n := range nodes {
			if got := c.Must(n, "for v in a d/b; do sort -u /unum/$v/log | wc -l; done"); got != want {
				t.Fatalf("%s has %q lines, want %q", n, got, want)
			}
		}
	}
	all := []string{"n1", "n2", "n3"}
	write(0, all...)
	whole(3, all...)
	if out, code := c.Sh("n2", "UNUM volume delete a"); code != 125 || !strings.Contains(out, "--force a") {
		t.Fatalf("delete of what is not empty: %d %s", code, out)
	}
	c.Must("n2", "cd /unum && echo x > a/x && mv a/x d/x && cat d/x && ! ln d/x a/x 2>/dev/null && ! rmdir a 2>/dev/null")

	if got := c.Must("n1", `cd /unum; for i in $(stat -c %i a a/log d/b d/b/log; ls -i a | cut -d" " -f1); do test $i -lt 4294967296 || echo $i; done`); got != "" {
		t.Errorf("inode numbers that old programs cannot take: %s", got)
	}

	// reliability waits until volume a survives so many lost nodes, with the repair speed from that source.
	reliability := func(node string, survives int, source string) {
		t.Helper()
		want := regexp.MustCompile(fmt.Sprintf(`3 copies .* data loss .* %d disk.*\n.* outage .* %d disk(?s:.*)what if 2\+1(?s:.*)\(%s\)`, survives, survives-1, source))
		harness.Until(t, "unum reliability matches "+want.String(), time.Minute, func() bool {
			return want.MatchString(c.Must(node, "UNUM reliability a --what-if 2+1"))
		})
	}
	reliability("n2", 2, "assumed")

	// The leader of one dies while it makes another volume.
	lead := list("n1")[1].Leader
	rest := []string{}
	for _, n := range all {
		if n != lead {
			rest = append(rest, n)
		}
	}
	c.Must(lead, "(UNUM volume create half >/dev/null 2>&1 &) ; sleep 0.1")
	c.Lab("kill", lead)
	write(1, rest...)
	whole(2, rest...)
	if out, code := c.Sh(rest[0], "UNUM volume create half"); code != 0 && !strings.Contains(out, "it is mounted") { // the first one may have finished
		t.Fatalf("create: %d %s", code, out)
	}
	c.Must(rest[0], "echo 1 > /unum/half/f && rm /unum/half/f")
	reliability(rest[0], 1, "assumed")
	c.Must(rest[0], "head -c 48M /dev/urandom > /unum/a/missed && sync /unum/a/missed")
	c.Lab("start", lead)
	reliability(rest[0], 2, "measured")
	c.Must(lead, "(UNUM volume delete half >/dev/null 2>&1 &) ; sleep 0.01")
	c.Lab("kill", all...)
	c.Lab("start", all...)
	whole(0, all...)
	reliability("n1", 2, "measured")
	if out, code := c.Sh("n2", "UNUM volume delete half"); code != 0 && !strings.Contains(out, "no such volume") {
		t.Fatalf("delete: %d %s", code, out)
	}
	for _, n := range all {
		if vs := list(n); len(vs) != 3 || vs[1].State != "mounted" || vs[2].Mount != "/unum/d/b" {
			t.Fatalf("%s lists %+v", n, vs)
		}
		if got := c.Must(n, "ls /unum"); got != "a\nd\n" {
			t.Fatalf("%s: /unum has %q", n, got)
		}
	}
}
