package test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
)

// stripeCommands uses erasure coding from the command line, on three storage nodes. The packages node and block
// test reads from shards.
func stripeCommands(t *testing.T, c *cluster) {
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
	for command, want := range map[string]string{"df": " 2+1 ", "du --json /unum/f": "3145728", "reliability": "2+1"} {
		if out := c.must("n1", "UNUM "+command); !strings.Contains(out, want) {
			t.Errorf("%s lacks %q:\n%s", command, want, out)
		}
	}
	awaitOutput(c, "n1", "UNUM volume list", " 1 loss\n")
	if out := c.must("n3", "cd /unum && sha256sum -c sums && UNUM fsck --read"); !strings.Contains(out, " shards\n") {
		t.Errorf("fsck counts no shards:\n%s", out)
	}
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

// TestStripesWithOtherFeatures uses quotas, snapshots, backups, a client and unum recover when only shards are left.
func TestStripesWithOtherFeatures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c, laptop := upWithClient(t, 5)
	dir := "T=" + t.TempDir() + "; cd /unum; "
	// Each step reads files of its own, which no cache has. Their writer, n1, does not survive.
	c.must("n1", dir+`for v in sent quota weak; do UNUM volume create $v || exit; done; UNUM volume set sent --compress &&
for f in ana/healthy ana/degraded kept old sent/a quota/f weak/f; do head -c 3M /dev/urandom > $T/${f##*/} && cp $T/${f##*/} $f && sync $f || exit; done &&
chown 1000 ana/* && UNUM volume snapshot root s && rm old && UNUM volume snapshot sent one &&
seq 500000 > sent/b && UNUM volume snapshot sent two && UNUM fsck`)
	c.must("n1", "UNUM volume set root --ec 2+3 && UNUM volume set sent --ec 2+3 && UNUM volume set quota --ec 2+3 --quota 8MiB && UNUM volume set weak --ec 3+2")
	var last string
	until(t, "only shards are left", 5*time.Minute, func() bool {
		out := c.must("n1", "sleep 1; UNUM fsck") // which must find no fault at any stage
		if out != last {
			t.Log(out)
		}
		last = out
		return strings.Count(out, " shards\n") == 4 && !strings.Contains(out, " cop")
	})

	// The quota counts the files' 3 MiB, not their 7.5 MiB of shards.
	c.must("n2", "cd /unum/quota && head -c 4M /dev/urandom > fits && sync fits")
	c.prints("n2", "cd /unum/quota && head -c 4M /dev/urandom 2>&1 > over | grep -c 'No space'; rm fits over", "1")
	c.must(laptop, dir+"cmp ana/healthy $T/healthy && for f in ana/healthy $T/healthy; do printf x | dd of=$f bs=1 seek=999 conv=notrunc,fsync || exit; done")
	c.must("n3", dir+"cmp ana/healthy $T/healthy")

	c.lab("kill", "n1", "n2")
	awaitOutput(c, "n4", "UNUM volume list | grep weak", "2 losses, 0 now")
	c.must(laptop, dir+"cmp ana/degraded $T/degraded")
	c.must("n3", dir+`UNUM volume send sent --snapshot one > $T/1 && UNUM volume send sent --snapshot two --since one > $T/2 &&
UNUM volume receive found < $T/1 && UNUM volume receive found < $T/2 && cmp found/a $T/a && seq 500000 | cmp - found/b`)

	c.lab("kill", "n3")
	out, said, code := c.unum(2*time.Minute, "lab", "exec", "--name", c.name, "n4", "--", c.bin, "recover", "--yes", "n1", "n2", "n3")
	if code != 4 || out != "/unum/weak/f\n" {
		t.Fatalf("recover: exit code %d, listed %q\n%s", code, out, said)
	}
	c.must("n5", dir+"cmp kept $T/kept && cmp .snapshot/s/old $T/old && ! cat weak/f > /dev/null && rm weak/f")
	c.must("n4", "UNUM volume set root --ec none")
	awaitOutput(c, "n4", "UNUM fsck --read root > /run/out && ! grep fetched /run/out && cat /run/out", "copies of blocks")
}

// TestStripesWiped wipes two of six nodes with 4+2 while all write; in the torture tier, until none of the first six is left.
func TestStripesWiped(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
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
	for round := range testenv.Pick(1, 1, 3) {
		dead, on := nodes[2*round:2*round+2], nodes[(2*round+2)%6]
		what := fmt.Sprintf("round %d, %v wiped", round, dead)
		for _, l := range ledgers {
			l.more(t, what, 5)
		}
		// These blocks are still replicated when their writer dies.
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
		awaitOutput(c, on, "UNUM volume list", " no loss\n")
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
		awaitOutput(c, on, "UNUM volume list", " 2 losses\n")
	}
	verify("at the end", "n6")
	c.must("n6", "UNUM fsck --read")
}
