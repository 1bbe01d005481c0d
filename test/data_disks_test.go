package test

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

func awaitOutput(c *cluster, node, script, want string) {
	c.t.Helper()
	var out string
	if !holds(hangLimit, func() bool { out, _ = c.sh(node, script); return strings.Contains(out, want) }) {
		c.t.Fatalf("%s: %s: want %q, got %s", node, script, want, out)
	}
}

const (
	// Enough blocks that each disk has some. One write per file, or a flush could store a small piece inline.
	writeOverDisks = "cd /unum && for i in $(seq 40); do dd if=/dev/urandom of=f$i bs=300000 count=1 iflag=fullblock status=none; done && sha256sum f* > sums && sync f* sums"
	readOverDisks  = "cd /unum && sha256sum --quiet -c sums"
	upWithDisks    = "UNUM up -d --config '' --log-file /run/unum.log "
)

// TestDataDiskFailsThenStripes shares one cluster, whose placement cannot change during its first seconds anyway.
func TestDataDiskFailsThenStripes(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Storage)
	t.Parallel()
	c := up(t, 3, "--witness", "--extra-disks", "1")
	t.Run("disk", func(t *testing.T) { dataDiskFails(t, c.in(t)) })
	t.Run("stripes", func(t *testing.T) { stripeCommands(t, c.in(t)) })
}

// dataDiskFails: a file system shuts down under a node, which keeps serving and fetches the lost blocks.
func dataDiskFails(t *testing.T, c *cluster) {
	c.must("n2", writeOverDisks+" && ls /run/disks/1/unum/blocks/*.seg")
	c.lab("fail-disk", "n2", "1")
	for _, n := range []string{"n1", "n2", "n4"} {
		awaitOutput(c, n, "UNUM status", "disk /run/disks/1 of n2 (n2) has failed")
	}
	// No read or fsck may prompt the repair. The files are random, so they do not compress.
	until(t, "n2's other disk has all blocks", hangLimit, func() bool {
		_, code := c.sh("n2", "test $(cat /var/lib/unum/blocks/*.seg | tr -d '\\0' | wc -c) -gt 11900000")
		return code == 0
	})
	c.must("n2", readOverDisks+" && head -c 3000000 /dev/urandom > new && sync new")
	awaitOutput(c, "n2", "UNUM fsck && echo passed", "passed")
}

// TestDataDiskProcedures follows the manual on a lone node, where each block has one copy.
func TestDataDiskProcedures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := up(t, 1, "--extra-disks", "2")
	c.must("n1", writeOverDisks)
	c.lab("kill", "n1")
	c.lab("start", "n1")
	c.must("n1", readOverDisks)

	c.must("n1", "UNUM down && mkdir /run/new")
	if out, code := c.sh("n1", upWithDisks+"--disks /run/new"); code == 0 || !strings.Contains(out, "no separate file system") {
		t.Fatalf("an unmounted disk: %d %s", code, out)
	}
	c.must("n1", "mount -o remount,ro /run/disks/1 && "+upWithDisks)
	awaitOutput(c, "n1", "UNUM status", "read-only file system")
	awaitOutput(c, "n1", "UNUM doctor", "disk /run/disks/1 of n1")

	c.must("n1", "UNUM down && mount -o remount,rw /run/disks/1 && mount -t tmpfs -o size=1G new /run/new && "+
		upWithDisks+"--disks /run/new --retire-disks /run/disks/1")
	until(t, "the disk is retired", time.Minute, func() bool {
		_, code := c.sh("n1", "test ! -e /run/disks/1/unum/blocks && ! UNUM status | grep retire")
		return code == 0
	})
	c.must("n1", "umount /run/disks/1 && UNUM fsck && "+readOverDisks)
	c.must("n1", "UNUM down && "+upWithDisks+"--block-disks extra")
	awaitOutput(c, "n1", "test $(cat /var/lib/unum/blocks/*.seg | wc -c) -lt 4300000 && UNUM fsck && echo moved", "moved")
	c.must("n1", readOverDisks)
	c.must("n1", "UNUM down && UNUM volume export --dir /var/lib/unum root > /run/backup && test $(wc -c < /run/backup) -gt 12000000")
}

// TestDataDiskReplaced: a disk vanishes, an empty one takes its place, and leaving erases that.
func TestDataDiskReplaced(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := up(t, 3, "--extra-disks", "1")
	c.must("n3", writeOverDisks+" && umount -l /run/disks/1")
	awaitOutput(c, "n1", "UNUM status", "disk /run/disks/1 of n3")
	c.must("n3", `UNUM down && test -z "$(ls /run/disks/1)" && mount -t tmpfs -o size=1G new /run/disks/1 && `+upWithDisks)
	awaitOutput(c, "n3", "! UNUM status | grep 'has failed' && UNUM fsck && echo passed", "passed")
	c.must("n3", readOverDisks+" && cd / && test -e /run/disks/1/unum/disk.json && UNUM leave")
	awaitOutput(c, "n3", "test -e /run/disks/1/unum || echo erased", "erased")
}
