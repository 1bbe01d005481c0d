package storage

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// stripeCommands uses erasure coding from the command line, on three storage nodes. The packages node and block
// test reads from shards.
func stripeCommands(t *testing.T, c *harness.Cluster) {
	refused := func(command, want string) {
		t.Helper()
		if out, code := c.Sh("n1", "UNUM "+command+" 2>&1"); code == 0 || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, %q; want %q", command, code, out, want)
		}
	}
	c.Must("n1", "cd /unum && head -c 2M /dev/urandom > f && sha256sum f > sums && sync f sums")
	c.Must("n2", "UNUM fsck") // all replicas know the blocks now, so they do not count as young
	for _, bad := range []string{"0+1", "300+2", "4"} {
		refused("volume set root --ec "+bad, "K from 2 to 16")
	}
	refused("volume set root --ec 4+2", "4+2 needs 6 storage nodes, but the cluster has 3")
	c.Must("n1", "UNUM volume set root --ec 2+1")
	refused("leave", "2+1 needs 3 storage nodes, but the cluster has 2")
	harness.Until(t, "the volume is converted", 3*time.Minute, func() bool { return converted(c, "n1") })
	for command, want := range map[string]string{"df": " 2+1 ", "du --json /unum/f": "3145728", "reliability": "2+1"} {
		if out := c.Must("n1", "UNUM "+command); !strings.Contains(out, want) {
			t.Errorf("%s lacks %q:\n%s", command, want, out)
		}
	}
	harness.AwaitOutput(c, "n1", "UNUM volume list", " 1 loss\n")
	if out := c.Must("n3", "cd /unum && sha256sum -c sums && UNUM fsck --read"); !strings.Contains(out, " shards\n") {
		t.Errorf("fsck counts no shards:\n%s", out)
	}
	if out := c.Must("n1", "UNUM volume set root --ec none --json"); strings.Contains(out, `"ec"`) {
		t.Errorf("after --ec none: %s", out)
	}
}

func diskUse(c *harness.Cluster, node string) (room view.RoomJSON) {
	if err := json.Unmarshal([]byte(c.Must(node, "UNUM df --json")), &room); err != nil {
		c.T.Fatal(err)
	}
	return room
}

func converted(c *harness.Cluster, node string) bool {
	ec := diskUse(c, node).Volumes[0].EC
	return ec != nil && ec.Converted == 100
}

// TestStripesWithOtherFeatures uses quotas, snapshots, backups, a client and unum recover when only shards are left.
func TestStripesWithOtherFeatures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 5)
	dir := "T=" + t.TempDir() + "; cd /unum; "
	// Each step reads files of its own, which no cache has. Their writer, n1, does not survive.
	c.Must("n1", dir+`for v in sent quota weak; do UNUM volume create $v || exit; done; UNUM volume set sent --compress &&
for f in ana/healthy ana/degraded kept old sent/a quota/f weak/f; do head -c 3M /dev/urandom > $T/${f##*/} && cp $T/${f##*/} $f && sync $f || exit; done &&
chown 1000 ana/* && UNUM volume snapshot root s && rm old && UNUM volume snapshot sent one &&
seq 500000 > sent/b && UNUM volume snapshot sent two && UNUM fsck`)
	c.Must("n1", "UNUM volume set root --ec 2+3 && UNUM volume set sent --ec 2+3 && UNUM volume set quota --ec 2+3 --quota 8MiB && UNUM volume set weak --ec 3+2")
	var last string
	harness.Until(t, "only shards are left", 5*time.Minute, func() bool {
		out := c.Must("n1", "sleep 1; UNUM fsck") // which must find no fault at any stage
		if out != last {
			t.Log(out)
		}
		last = out
		return strings.Count(out, " shards\n") == 4 && !strings.Contains(out, " cop")
	})

	// The quota counts the files' 3 MiB, not their 7.5 MiB of shards.
	c.Must("n2", "cd /unum/quota && head -c 4M /dev/urandom > fits && sync fits")
	c.Prints("n2", "cd /unum/quota && head -c 4M /dev/urandom 2>&1 > over | grep -c 'No space'; rm fits over", "1")
	c.Must(laptop, dir+"cmp ana/healthy $T/healthy && for f in ana/healthy $T/healthy; do printf x | dd of=$f bs=1 seek=999 conv=notrunc,fsync || exit; done")
	c.Must("n3", dir+"cmp ana/healthy $T/healthy")

	c.Lab("kill", "n1", "n2")
	harness.AwaitOutput(c, "n4", "UNUM volume list | grep weak", "2 losses, 0 now")
	c.Must(laptop, dir+"cmp ana/degraded $T/degraded")
	c.Must("n3", dir+`UNUM volume send sent --snapshot one > $T/1 && UNUM volume send sent --snapshot two --since one > $T/2 &&
UNUM volume receive found < $T/1 && UNUM volume receive found < $T/2 && cmp found/a $T/a && seq 500000 | cmp - found/b`)

	c.Lab("kill", "n3")
	out, said, code := c.Unum(2*time.Minute, "lab", "exec", "--name", c.Name, "n4", "--", c.Bin, "recover", "--yes", "n1", "n2", "n3")
	if code != 4 || out != "/unum/weak/f\n" {
		t.Fatalf("recover: exit code %d, listed %q\n%s", code, out, said)
	}
	c.Must("n5", dir+"cmp kept $T/kept && cmp .snapshot/s/old $T/old && ! cat weak/f > /dev/null && rm weak/f")
	c.Must("n4", "UNUM volume set root --ec none")
	harness.AwaitOutput(c, "n4", "UNUM fsck --read root > /run/out && ! grep fetched /run/out && cat /run/out", "copies of blocks")
}

// TestStripesWiped wipes two of six nodes with 4+2 while all write; in the torture tier, until none of the first six is left.
func TestStripesWiped(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 6)
	nodes := []string{"n1", "n2", "n3", "n4", "n5", "n6"}
	c.Must("n1", "cd /unum && head -c 48M /dev/urandom > old && sha256sum old > sums && sync old sums")
	c.Must("n1", "UNUM volume set root --ec 4+2")
	harness.Until(t, "the copies are gone", 5*time.Minute, func() bool {
		content := uint64(0)
		for _, n := range diskUse(c, "n1").Nodes {
			content += n.Content
		}
		return converted(c, "n1") && content < 48<<20*17/10
	})
	ledgers := map[string]*harness.Ledger{}
	for _, n := range nodes {
		ledgers[n] = c.StartLedger(n, "/unum/ledger-"+n)
		defer func() { ledgers[n].Stop() }()
	}
	verify := func(what, on string) {
		t.Helper()
		for _, l := range ledgers {
			l.CheckComplete(t, what, on)
		}
		c.Must(on, "cd /unum && for f in old new*; do dd if=$f iflag=nocache count=0 status=none; done && sha256sum --quiet -c sums")
		t.Logf("%s: %s: everything is read back", time.Now().Format(time.TimeOnly), what)
	}
	for round := range testenv.Pick(1, 1, 3) {
		dead, on := nodes[2*round:2*round+2], nodes[(2*round+2)%6]
		what := fmt.Sprintf("round %d, %v wiped", round, dead)
		for _, l := range ledgers {
			l.AwaitMore(t, what, 5)
		}
		// These blocks are still replicated when their writer dies.
		c.Must(dead[0], fmt.Sprintf("cd /unum && f=new%d && head -c 8M /dev/urandom > $f && sha256sum $f >> sums && sync $f sums", round))
		c.Lab("wipe", dead...)
		for _, n := range dead {
			ledgers[n].Stop()
		}
		ledgers[on].AwaitMore(t, what, 5)
		verify(what, on)
		harness.Until(t, what+": they are removed", 2*time.Minute, func() bool {
			left := 0
			for _, m := range c.Members(on) {
				if m.State != "member" {
					continue
				}
				if left++; slices.Contains(dead, m.Hostname) {
					c.Sh(on, "UNUM remove id:"+m.ID) // refused until it is known to be dead
				}
			}
			return left == 4
		})
		if out, _ := c.Sh(on, "UNUM status"); !strings.Contains(out, "4+2 needs 6 storage nodes") {
			t.Errorf("%s: the status does not warn:\n%s", what, out)
		}
		harness.AwaitOutput(c, on, "UNUM volume list", " no loss\n")
		c.Lab("start", dead...)
		c.AwaitHealthy(t, what, nodes...)
		for _, n := range dead {
			ledgers[n].Start()
		}
		harness.Until(t, what+": the stripes are repaired", 5*time.Minute, func() bool {
			if table, _ := c.Sh(on, "UNUM record get settings/placement"); strings.Count(table, `"weight"`) != 6 {
				return false
			}
			out, code := c.Sh(on, "UNUM fsck")
			return code == 0 && !strings.Contains(out, "being fetched")
		})
		harness.AwaitOutput(c, on, "UNUM volume list", " 2 losses\n")
	}
	verify("at the end", "n6")
	c.Must("n6", "UNUM fsck --read")
}
