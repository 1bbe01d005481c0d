package test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/job/view"
)

// TestStripes uses erasure coding from the command line. The packages node and block test reads from shards.
func TestStripes(t *testing.T) {
	t.Parallel()
	c := up(t, 3)
	refused := func(command, want string) {
		t.Helper()
		if out, code := c.sh("n1", "UNUM "+command+" 2>&1"); code == 0 || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, %q; want %q", command, code, out, want)
		}
	}
	c.must("n1", "cd /unum && head -c 2M /dev/urandom > f && sha256sum f > sums && sync f sums")
	c.must("n2", "UNUM fsck") // all replicas know the blocks now, so they do not count as young
	for _, bad := range []string{"0+1", "300+2", "4"} {
		refused("volume set root --ec "+bad, "K from 2 to 16")
	}
	refused("volume set root --ec 4+2", "4+2 needs 6 storage nodes, but the cluster has 3")
	c.must("n1", "UNUM volume set root --ec 2+1")
	refused("leave", "2+1 needs 3 storage nodes, but the cluster has 2")
	until(t, "the volume is converted", 3*time.Minute, func() bool { return c.converted("n1") })
	for command, want := range map[string]string{"df": " 2+1 ", "du --json /unum/f": "3145728", "volume list": "1 loss", "reliability": "2+1"} {
		if out := c.must("n1", "UNUM "+command); !strings.Contains(out, want) {
			t.Errorf("%s lacks %q:\n%s", command, want, out)
		}
	}
	c.must("n3", "cd /unum && sha256sum -c sums && UNUM fsck --read")
	if out := c.must("n1", "UNUM volume set root --ec none --json"); strings.Contains(out, `"ec"`) {
		t.Errorf("after --ec none: %s", out)
	}
}

func (c *cluster) diskUse(node string) (room view.RoomJSON) {
	if err := json.Unmarshal([]byte(c.must(node, "UNUM df --json")), &room); err != nil {
		c.t.Fatal(err)
	}
	return room
}

func (c *cluster) converted(node string) bool {
	ec := c.diskUse(node).Volumes[0].EC
	return ec != nil && ec.Converted == 100
}

// TestStripesWiped wipes two of six nodes with 4+2 while all write, three times, until none of the first six is left.
func TestStripesWiped(t *testing.T) {
	if !torture() {
		t.Skip("a long run: with UNUM_TORTURE=1")
	}
	t.Parallel()
	c := up(t, 6)
	nodes := []string{"n1", "n2", "n3", "n4", "n5", "n6"}
	c.must("n1", "cd /unum && head -c 48M /dev/urandom > old && sha256sum old > sums && sync old sums")
	c.must("n1", "UNUM volume set root --ec 4+2")
	until(t, "the copies are gone", 5*time.Minute, func() bool {
		content := uint64(0)
		for _, n := range c.diskUse("n1").Nodes {
			content += n.Content
		}
		return c.converted("n1") && content < 48<<20*17/10
	})
	ledgers := map[string]*ledger{}
	for _, n := range nodes {
		ledgers[n] = c.write(n, "/unum/ledger-"+n)
		defer func() { ledgers[n].end() }()
	}
	verify := func(what, on string) {
		t.Helper()
		for _, l := range ledgers {
			l.whole(t, what, on)
		}
		c.must(on, "cd /unum && for f in old new*; do dd if=$f iflag=nocache count=0 status=none; done && sha256sum --quiet -c sums")
		t.Logf("%s: %s: everything is read back", time.Now().Format(time.TimeOnly), what)
	}
	for round := range 3 {
		dead, on := nodes[2*round:2*round+2], nodes[(2*round+2)%6]
		what := fmt.Sprintf("round %d, %v wiped", round, dead)
		for _, l := range ledgers {
			l.more(t, what, 5)
		}
		// These blocks are young when their writer dies, and are converted during a later round.
		c.must(dead[0], fmt.Sprintf("cd /unum && f=new%d && head -c 8M /dev/urandom > $f && sha256sum $f >> sums && sync $f sums", round))
		c.lab("wipe", dead...)
		for _, n := range dead {
			ledgers[n].end()
		}
		ledgers[on].more(t, what, 5)
		verify(what, on)
		until(t, what+": they are removed", 2*time.Minute, func() bool {
			left := 0
			for _, m := range c.members(on) {
				if m.State != "member" {
					continue
				}
				if left++; slices.Contains(dead, m.Hostname) {
					c.sh(on, "UNUM remove "+m.ID) // refused until it is known to be dead
				}
			}
			return left == 4
		})
		if out, _ := c.sh(on, "UNUM status"); !strings.Contains(out, "4+2 needs 6 storage nodes") {
			t.Errorf("%s: the status does not warn:\n%s", what, out)
		}
		c.lab("start", dead...)
		c.healthyOn(t, what, nodes...)
		for _, n := range dead {
			ledgers[n].begin()
		}
		until(t, what+": the stripes are repaired", 5*time.Minute, func() bool {
			if table, _ := c.sh(on, "UNUM record get settings/placement"); strings.Count(table, `"weight"`) != 6 {
				return false
			}
			out, code := c.sh(on, "UNUM fsck")
			return code == 0 && !strings.Contains(out, "being fetched")
		})
	}
	verify("at the end", "n6")
	c.must("n6", "UNUM fsck --read")
}
