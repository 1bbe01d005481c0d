package cluster

import (
	"sync"
	"testing"

	"github.com/unum-os/unum/test/harness"
)

// findAll ends in a node when it sees all three at the addresses that they have now, by
// the names in /etc/hosts, and is healthy.
const findAll = `
all() {
	for n in n1 n2 n3; do
		UNUM nodes | grep -q "^$n .* $(awk -v n=$n '$2 == n { print $1 }' /etc/hosts):7400 .* yes " || return 1
	done
	UNUM status --healthy 2>/dev/null
}
until all; do sleep 0.2; done`

// addressesChange gives the three nodes of c new addresses, three times. The first time they know
// each other by numbers only, and one is off meanwhile: each that finds nobody is told once
// where another is. That was by name: later they find each other by themselves, also when all were off.
func addressesChange(t *testing.T, c *harness.Cluster) {
	t.Helper()
	sum := c.Must("n1", "head -c 3000000 /dev/urandom > /unum/moved && sync /unum/moved && sha256sum < /unum/moved")
	c.Lab("kill", "n3")
	c.Lab("move", "n1", "n2", "n3")
	c.Must("n1", "UNUM up --peer n2")
	c.Lab("start", "--no-wait", "n3")
	c.Must("n3", "while UNUM status; [ $? = 125 ]; do sleep 0.2; done") // where no daemon answers, up becomes one
	c.Must("n3", "until UNUM up --peer n1; do sleep 0.2; done")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.Must(n, findAll)
		if got := c.Must(n, "sha256sum < /unum/moved"); got != sum {
			t.Errorf("%s reads %s, want %s", n, got, sum)
		}
	}
	// Nobody has told n2 a name: it is found by n1, though that is not alone any more.
	c.Lab("pause", "n2")
	c.Lab("move", "n1", "n2", "n3")
	c.Must("n1", "until UNUM nodes | grep -q \"^n3 .* $(awk '$2 == \"n3\" { print $1 }' /etc/hosts):7400 .* yes \"; do sleep 0.2; done")
	c.Lab("resume", "n2")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.Must(n, findAll)
	}
	if got := c.Must("n3", "sha256sum < /unum/moved"); got != sum {
		t.Errorf("after the second time: %s, want %s", got, sum)
	}
	c.Lab("kill", "n1", "n2", "n3")
	c.Lab("move", "n1", "n2", "n3")
	c.Lab("start", "--no-wait", "n1", "n2", "n3")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.Must(n, findAll)
	}
}

// stopTogether ends all daemons at once, in good order, while one still has changes that are
// not in the tree: they get there.
func stopTogether(t *testing.T, c *harness.Cluster) {
	t.Helper()
	sum := c.Must("n1", "head -c 3000000 /dev/urandom > /unum/late && sha256sum < /unum/late")
	var all sync.WaitGroup
	for _, n := range []string{"n1", "n2", "n3"} {
		all.Go(func() {
			if out, code := c.Sh(n, "UNUM down"); code != 0 {
				t.Errorf("%s: down: %d %s", n, code, out)
			}
		})
	}
	all.Wait()
	c.Lab("start", "n3", "n2", "n1")
	if got := c.Must("n2", "sha256sum < /unum/late"); got != sum {
		t.Errorf("after all had stopped: %s, want %s; %s", got, sum, c.Must("n1", "UNUM lost list"))
	}
}
