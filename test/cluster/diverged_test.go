package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// divergedLab restores n1 and n2 from older disk images, and starts them before n3, which alone has /unum/new. It
// returns when all nodes report that, with a script prefix that sets T to a directory with a copy of the file. With
// admitCopies, n3 has lost its record of their starts, so it connects to them and only its replicas notice.
func divergedLab(t *testing.T, admitCopies bool) (c *harness.Cluster, scratch string) {
	c, dir := harness.Up(t, 3, "--disk-size", "1G"), t.TempDir()
	scratch = "T=" + dir + "; cd /; "
	c.Must("n1", "echo old > /unum/old && sync /unum/old")
	c.Lab("snapshot", "n1,n2")
	c.Must("n1", scratch+"head -c 4M /dev/urandom > $T/new && cp $T/new /unum/new && sync /unum/new /unum")
	harness.Until(t, "n3 has the file", time.Minute, func() bool { _, code := c.Sh("n3", "UNUM fsck"); return code == 0 })
	c.Must("n3", "cd /; UNUM down")
	if admitCopies {
		c.Must("n3", "cd /; test -f /var/lib/unum/lineage && echo damaged > /var/lib/unum/lineage")
	}
	c.Must("n3", "cd /; sync -f /var/lib/unum")
	c.Lab("kill", "n1", "n2", "n3")
	c.Lab("rollback", "n1,n2")
	c.Lab("start", "--no-wait", "n1", "n2")
	harness.Until(t, "the restored nodes accept a write", 2*time.Minute, func() bool {
		_, code := c.Sh("n1", "test -e /unum/old && echo other > /unum/other && sync /unum/other")
		return code == 0
	})
	c.Lab("start", "--no-wait", "n3")
	for _, n := range []string{"n1", "n2", "n3"} {
		harness.Until(t, n+" reports two histories", time.Minute, func() bool { return replicasDiffer(c, n) })
	}
	return c, scratch
}

func replicasDiffer(c *harness.Cluster, node string) bool {
	out, _ := c.Sh(node, "UNUM status")
	return strings.Contains(out, "replicas-differ")
}

// The node with the only copy destroys nothing, and a recovery makes its history the cluster's.
func TestDivergedNodeKeepsItsData(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c, scratch := divergedLab(t, false)
	recoverDivergedNode(t, c, scratch)
}

// The same holds if the node has admitted the restored nodes. Only then can their leader tell it that its blocks are garbage.
func TestContradictedNodeCollectsNothing(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c, scratch := divergedLab(t, true)
	c.Must("n1", "head -c 20M /dev/urandom > /unum/garbage && sync /unum/garbage && rm /unum/garbage && sync /unum") // worth a collection
	harness.Until(t, "n3 refuses to collect", 2*time.Minute, func() bool {
		log, _ := os.ReadFile(filepath.Join("/var/lib/unum-lab", c.Name, "logs", "n3.log"))
		return strings.Contains(string(log), "may have the only copy of some changes")
	})
	recoverDivergedNode(t, c, scratch)
}

// recoverDivergedNode checks that n3 of a divergedLab refuses to leave, and has its file after a restart and a recovery.
func recoverDivergedNode(t *testing.T, c *harness.Cluster, scratch string) {
	if out, code := c.Sh("n3", "cd /; UNUM leave"); code == 0 || !strings.Contains(out, "only copy") {
		t.Fatalf("unum leave: exit code %d\n%s", code, out)
	}
	c.Lab("kill", "n1", "n2", "n3")
	c.Lab("start", "--no-wait", "n3")
	harness.Until(t, "n3 remembers the contradiction", time.Minute, func() bool { return replicasDiffer(c, "n3") })

	if out, code := c.Sh("n3", "cd /; UNUM recover --yes n1 n2"); code != 0 {
		t.Fatalf("unum recover: exit code %d\n%s", code, out)
	}
	harness.Until(t, "the file is back", time.Minute, func() bool { _, code := c.Sh("n3", scratch+"cmp $T/new /unum/new"); return code == 0 })
	harness.Until(t, "the condition ends", time.Minute, func() bool { return !replicasDiffer(c, "n3") })
	c.Lab("wipe", "n1", "n2")
	c.Lab("start", "n1")
	c.AwaitHealthy(t, "a new machine has joined", "n3", "n1")
}

// The majority's history continues once the node with the other history is exported and replaced.
func TestDivergedNodeIsReplaced(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c, scratch := divergedLab(t, false)
	c.Must("n3", scratch+"UNUM down && UNUM volume export root > $T/root.backup")
	c.Must("n1", scratch+"UNUM remove --force n3 && UNUM volume receive rescued < $T/root.backup && cmp $T/new /unum/rescued/new")
	c.Lab("kill", "n3")
	c.Lab("wipe", "n3")
	c.Lab("start", "n3")
	c.AwaitHealthy(t, "the machine has joined again", "n1", "n2", "n3")
}
