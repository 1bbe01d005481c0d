package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Three nodes under load: the leader is stopped for half a minute and goes on,
// clocks jump, also over the ends of all certificates and back, a disk is wiped,
// and one is damaged and its node repaired. What was acknowledged is there.
func TestFaultsUnderLoad(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3)
	nodes := []string{"n1", "n2", "n3"}
	ls := map[string]*harness.Ledger{}
	for _, n := range nodes {
		ls[n] = c.StartLedger(n, "/unum/ledger-"+n)
		defer ls[n].Stop()
	}
	intact := func(t *testing.T, what string, on ...string) {
		t.Helper()
		for _, l := range ls {
			for _, n := range on {
				l.CheckComplete(t, what, n)
			}
		}
	}
	for _, l := range ls {
		l.AwaitMore(t, "at first", 5)
	}
	stop := 30 * time.Second
	if testing.Short() {
		stop = 10 * time.Second
	}

	t.Run("leader stopped", func(t *testing.T) {
		c := c.In(t)
		lead := c.RootLeader("n1")
		others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == lead })
		began := time.Now()
		c.Lab("pause", lead)
		defer c.Unum(60*time.Second, "lab", "resume", "--name", c.Name, lead) // others' writers end even if this fails
		next := ""
		harness.Until(t, "another leads", 60*time.Second, func() bool {
			next = c.RootLeader(others[0])
			return next != lead
		})
		for _, n := range others {
			ls[n].AwaitMore(t, "the leader is stopped", 5)
		}
		// Meanwhile the others' clocks jump, apart and both ways.
		for _, jump := range [][2]string{{"+1h", "-1h"}, {"-1h", "+1h"}, {"+240h", "+240h"}, {"-240h", "0"}, {"0", "0"}} {
			for i, n := range others {
				c.Lab("clock", n, jump[i])
			}
			for _, n := range others {
				ls[n].AwaitMore(t, "clocks at "+jump[0]+" and "+jump[1], 5)
			}
		}
		time.Sleep(time.Until(began.Add(stop))) // this is the fault, not a wait for something
		c.Lab("resume", lead)
		for _, n := range nodes {
			ls[n].AwaitMore(t, "the old leader goes on", 5)
		}
		c.AwaitHealthy(t, "the old leader goes on", nodes...)
		for _, n := range nodes {
			if was := c.RootLeader(n); was == lead && c.RootLeader(others[0]) != lead {
				t.Errorf("%s takes %s for the leader still", n, lead)
			}
		}
		intact(t, "the old leader goes on", nodes...)
	})

	t.Run("clocks past the certificates", func(t *testing.T) {
		c := c.In(t)
		for _, jump := range []string{"+240h", "0"} { // a certificate lasts a week, and begins shortly before it is made
			c.Lab("clock", "n1,n2,n3", jump)
			for _, l := range ls {
				l.AwaitMore(t, "clocks at "+jump, 5)
			}
			c.Lab("kill", "n2") // its connections are new then
			ls["n2"].Stop()
			c.Lab("start", "n2")
			ls["n2"].Start()
			for _, l := range ls {
				l.AwaitMore(t, "n2 is back, clocks at "+jump, 5)
			}
			c.AwaitHealthy(t, "clocks at "+jump, nodes...)
			intact(t, "clocks at "+jump, nodes...)
		}
	})

	t.Run("wiped", func(t *testing.T) {
		c := c.In(t)
		c.Lab("wipe", "n3")
		ls["n3"].Stop()
		c.Lab("start", "n3")
		for _, n := range nodes { // at once: the old id is another machine's past
			for _, m := range c.Members(n) {
				if m.Alive != (m.ID != "n3") {
					t.Errorf("%s shows %s (%s) alive: %v", n, m.ID, m.Hostname, m.Alive)
				}
			}
		}
		if out := c.Must("n1", "UNUM status || true"); !strings.Contains(out, "n4 (n3) answers at its address") || !strings.Contains(out, "unum remove id:n3") {
			t.Errorf("status does not say who is there: %s", out)
		}
		intact(t, "wiped", nodes...)
		if r := c.Run("n1", "UNUM remove id:n3"); r.Code != 0 {
			t.Errorf("removal of the old id: %v", r)
		}
		harness.Until(t, "the three are n1, n2, n4", 30*time.Second, func() bool {
			var ids []string
			for _, m := range c.Members("n2") {
				ids = append(ids, m.ID)
			}
			return slices.Equal(ids, []string{"n1", "n2", "n4"})
		})
		ls["n3"].Start()
		for _, l := range ls {
			l.AwaitMore(t, "wiped and back", 5)
		}
	})

	t.Run("damaged", func(t *testing.T) {
		c := c.In(t)
		ls["n3"].Stop()
		// Its daemon is stopped, and one bit of the log's database is another.
		if r := c.Run("n3", "UNUM down"); r.Code != 0 {
			t.Fatalf("down: %v", r)
		}
		if out := c.Must("n3", "f=$(ls -S /var/lib/unum/groups/raftlog/*.log /var/lib/unum/groups/raftlog/*.sst 2>/dev/null | head -1); echo $f; "+flip("$f", 40)); !strings.Contains(out, "raftlog") {
			t.Fatalf("nothing was flipped: %s", out)
		}
		r := c.Run("n3", "UNUM up")
		sentence(t, "damaged", r, 125, "/var/lib/unum/groups", "unum join --repair ADDR TOKEN")
		first := strings.TrimSpace(c.Must("n1", "hostname -I")) + ":7400"
		tok := strings.TrimSpace(c.Must("n1", "UNUM token --quiet"))
		if r := c.Run("n3", "UNUM join -d --wait 50s --log-file /var/lib/unum/log --repair "+first+" "+tok); r.Code != 0 {
			t.Fatalf("join --repair: %v", r)
		}
		c.AwaitHealthy(t, "repaired", nodes...)
		for _, n := range nodes {
			for _, m := range c.Members(n) {
				if m.Alive != (m.ID != "n4") {
					t.Errorf("%s shows %s (%s) alive: %v", n, m.ID, m.Hostname, m.Alive)
				}
			}
		}
		if r := c.Run("n2", "UNUM remove n4"); r.Code != 0 {
			t.Errorf("removal of the damaged one: %v", r)
		}
		harness.Until(t, "the three are n1, n2, n5", 30*time.Second, func() bool {
			var ids []string
			for _, m := range c.Members("n3") {
				ids = append(ids, m.ID)
			}
			return slices.Equal(ids, []string{"n1", "n2", "n5"})
		})
		if out := c.Must("n3", "ls /var/lib/unum"); !strings.Contains(out, "damaged-1") {
			t.Errorf("what was damaged is not kept: %s", out)
		}
		ls["n3"].Start()
		for _, l := range ls {
			l.AwaitMore(t, "repaired", 5)
		}
		intact(t, "repaired", nodes...)
		// It votes: another may die.
		c.Lab("kill", "n1")
		ls["n1"].Stop()
		ls["n2"].AwaitMore(t, "n1 is dead", 5)
		ls["n3"].AwaitMore(t, "n1 is dead", 5)
		c.Lab("start", "--no-wait", "n1")
		c.AwaitHealthy(t, "n1 is back", nodes...)
		intact(t, "n1 is back", nodes...)
	})
	total := 0
	for _, l := range ls {
		total += l.Count()
	}
	t.Logf("%d lines acknowledged", total)
}

// flip is the shell's words for the change of one bit of a file at an offset.
func flip(file string, at int) string {
	return fmt.Sprintf(`b=$(od -An -tu1 -j%d -N1 %s | tr -d ' '); printf "\\$(printf %%o $((b ^ 1)))" | dd of=%s bs=1 seek=%d conv=notrunc,fsync status=none`, at, file, file, at)
}

// Five nodes under load: any two die at once and return; then all lose power at
// once and return one by one in any order. In the torture tier, seven too, and
// more often.
func TestFiveNodesDieAndReturn(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	t.Parallel()
	sizes, rounds := []int{5}, 1
	if testenv.Runs(testenv.Torture) {
		sizes, rounds = []int{5, 7}, 20
	}
	seed := testenv.Seed(t)
	for _, size := range sizes {
		t.Run(fmt.Sprint(size), func(t *testing.T) { dieAndReturn(t, size, rounds, rand.New(rand.NewPCG(seed, uint64(size)))) })
	}
}

func dieAndReturn(t *testing.T, size, rounds int, rng *rand.Rand) {
	c := harness.Up(t, size)
	var nodes []string
	ls := map[string]*harness.Ledger{}
	for i := range size {
		n := fmt.Sprintf("n%d", i+1)
		nodes = append(nodes, n)
		ls[n] = c.StartLedger(n, "/unum/ledger-"+n)
		defer func() { ls[n].Stop() }()
	}
	pick := func(k int) []string {
		var out []string
		for _, i := range rng.Perm(size)[:k] {
			out = append(out, nodes[i])
		}
		return out
	}
	for _, l := range ls {
		l.AwaitMore(t, "at first", 3)
	}
	for round := range rounds {
		dead := pick(2) // a minority of five votes, whoever has them
		what := fmt.Sprintf("round %d, %v dead", round, dead)
		c.Lab("kill", dead...)
		for _, n := range nodes {
			if slices.Contains(dead, n) {
				ls[n].Stop()
			} else {
				ls[n].AwaitMore(t, what, 3)
			}
		}
		for _, n := range dead {
			c.Lab("start", "--no-wait", n)
		}
		c.AwaitHealthy(t, what, nodes...)
		for _, n := range dead {
			ls[n].Start()
		}
		order := pick(size)
		what = fmt.Sprintf("round %d, all return in the order %v", round, order)
		for _, l := range ls {
			l.AwaitMore(t, what, 3)
		}
		c.Lab("kill", nodes...)
		for _, l := range ls {
			l.Stop()
		}
		for _, n := range order {
			c.Lab("start", "--no-wait", n)
			time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond) // one after the other is what is tried
		}
		c.AwaitHealthy(t, what, nodes...)
		for _, l := range ls {
			l.CheckComplete(t, what, order[size-1])
			l.CheckComplete(t, what, order[0])
			l.Start()
		}
		for _, m := range c.Members(order[0]) {
			if !m.Alive || m.State != "member" {
				t.Errorf("%s: %+v", what, m)
			}
		}
	}
	total := 0
	for _, l := range ls {
		total += l.Count()
	}
	t.Logf("%d lines acknowledged", total)
}
