package storage

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Two of five machines are lost for good while all write, again and again (up to 20 times, or UNUM_ROUNDS), and others join in
// their place. Nothing acknowledged is missing, and the three that are left get all copies by themselves.
// How long that takes, and what goes over their network meanwhile, is logged.
func TestTwoOfFiveLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	rounds := testenv.Pick(1, 1, 20)
	if n, err := strconv.Atoi(os.Getenv("UNUM_ROUNDS")); err == nil {
		rounds = n
	}
	c := harness.Up(t, 5, "--disk-size", "4G") // in the end three have 1.2 GB each, and what they gave up before
	nodes := []string{"n1", "n2", "n3", "n4", "n5"}
	ls := map[string]*harness.Ledger{}
	for _, n := range nodes {
		ls[n] = c.StartLedger(n, "/unum/ledger-"+n)
		defer func() { ls[n].Stop() }()
	}
	c.Must("n1", "mkdir /unum/much")
	for round := range rounds {
		c.Must("n1", fmt.Sprintf("cd /unum/much && for i in 1 2 3 4 5; do head -c 12M /dev/urandom > %d-$i; done && sha256sum %d-* >> sums && sync sums", round, round))
		dead := []string{nodes[rng.IntN(5)], ""}
		for dead[1] == "" || dead[1] == dead[0] {
			dead[1] = nodes[rng.IntN(5)]
		}
		alive := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return slices.Contains(dead, n) })
		what := fmt.Sprintf("round %d, %v lost", round, dead)
		for _, l := range ls {
			l.AwaitMore(t, what, 5)
		}
		traffic := func() (bytes int) {
			for _, n := range alive {
				b, err := strconv.Atoi(strings.TrimSpace(c.Must(n, "cat /sys/class/net/eth0/statistics/rx_bytes")))
				if err != nil {
					t.Fatal(err)
				}
				bytes += b
			}
			return bytes
		}
		before, began := traffic(), time.Now()
		c.Lab("kill", dead...)
		for _, n := range dead {
			ls[n].Stop()
		}
		on := alive[0]
		harness.Until(t, what+": others are to keep what they had", 3*time.Minute, func() bool {
			out, _ := c.Sh(on, "UNUM record get settings/placement")
			return strings.Count(out, `"away":true`) == 2
		})
		took := time.Since(began)
		harness.Until(t, what+": all copies are there again", 3*time.Minute, func() bool {
			out, code := c.Sh(on, "UNUM fsck")
			return code == 8 && !strings.Contains(out, "more are being fetched") // 8: two nodes do not answer
		})
		t.Logf("%s: given up after %v, all copies there %v later; %d MiB went to the three meanwhile", what, took.Round(time.Second),
			(time.Since(began) - took).Round(100*time.Millisecond), (traffic()-before)>>20)
		for _, l := range ls {
			l.CheckComplete(t, what, on)
		}
		for made := range round + 1 { // one round's at a time: each command has a minute
			if out, code := c.Sh(on, fmt.Sprintf("cd /unum/much && grep ' %d-' sums | sha256sum --quiet -c", made)); code != 0 {
				t.Errorf("%s: %s", what, out)
			}
		}
		for _, m := range c.Members(on) {
			if !m.Alive && m.State == "member" {
				c.Must(on, "UNUM remove id:"+m.ID)
			}
		}
		c.Lab("wipe", dead...)
		c.Lab("start", dead...)
		c.AwaitHealthy(t, what, nodes...)
		for _, n := range dead {
			ls[n].Start()
		}
		if t.Failed() {
			return
		}
	}
	total := 0
	for _, l := range ls {
		total += l.Count()
	}
	t.Logf("%d lines acknowledged, none missing", total)
}
