package storage

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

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
	c := harness.Up(t, 3, "--witness", "--extra-disks", "1")
	t.Run("disk", func(t *testing.T) { dataDiskFails(t, c.In(t)) })
	t.Run("stripes", func(t *testing.T) { stripeCommands(t, c.In(t)) })
}

// dataDiskFails: a file system shuts down under a node, which keeps serving and fetches the lost blocks.
func dataDiskFails(t *testing.T, c *harness.Cluster) {
	c.Must("n2", writeOverDisks+" && ls /run/disks/1/unum/blocks/*.seg")
	c.Lab("fail-disk", "n2", "1")
	for _, n := range []string{"n1", "n2", "n4"} {
		harness.AwaitOutput(c, n, "UNUM status", "disk /run/disks/1 of n2 has failed")
	}
	// No read or fsck may prompt the repair. The files are random, so they do not compress.
	harness.Until(t, "n2's other disk has all blocks", harness.HangLimit, func() bool {
		_, code := c.Sh("n2", "test $(cat /var/lib/unum/blocks/*.seg | tr -d '\\0' | wc -c) -gt 11900000")
		return code == 0
	})
	c.Must("n2", readOverDisks+" && head -c 3000000 /dev/urandom > new && sync new")
	harness.AwaitOutput(c, "n2", "UNUM fsck && echo passed", "passed")
}

// TestDataDiskProcedures follows the manual on a lone node, where each block has one copy.
func TestDataDiskProcedures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 1, "--extra-disks", "2")
	c.Must("n1", writeOverDisks)
	c.Lab("kill", "n1")
	c.Lab("start", "n1")
	c.Must("n1", readOverDisks)

	c.Must("n1", "UNUM down && mkdir /run/new")
	if out, code := c.Sh("n1", upWithDisks+"--disks /run/new"); code == 0 || !strings.Contains(out, "no separate file system") {
		t.Fatalf("an unmounted disk: %d %s", code, out)
	}
	c.Must("n1", "mount -o remount,ro /run/disks/1 && "+upWithDisks)
	harness.AwaitOutput(c, "n1", "UNUM status", "read-only file system")
	harness.AwaitOutput(c, "n1", "UNUM doctor", "disk /run/disks/1 of n1")

	c.Must("n1", "UNUM down && mount -o remount,rw /run/disks/1 && mount -t tmpfs -o size=1G new /run/new && "+
		upWithDisks+"--disks /run/new --retire-disks /run/disks/1")
	harness.Until(t, "the disk is retired", time.Minute, func() bool {
		_, code := c.Sh("n1", "test ! -e /run/disks/1/unum/blocks && ! UNUM status | grep retire")
		return code == 0
	})
	c.Must("n1", "umount /run/disks/1 && UNUM fsck && "+readOverDisks)
	c.Must("n1", "UNUM down && "+upWithDisks+"--block-disks extra")
	harness.AwaitOutput(c, "n1", "test $(cat /var/lib/unum/blocks/*.seg | wc -c) -lt 4300000 && UNUM fsck && echo moved", "moved")
	c.Must("n1", readOverDisks)
	c.Must("n1", "UNUM down && UNUM volume export --dir /var/lib/unum root > /run/backup && test $(wc -c < /run/backup) -gt 12000000")
}

// TestDataDiskReplaced: a disk vanishes, an empty one takes its place, and leaving erases that.
func TestDataDiskReplaced(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 3, "--extra-disks", "1")
	c.Must("n3", writeOverDisks+" && umount -l /run/disks/1")
	harness.AwaitOutput(c, "n1", "UNUM status", "disk /run/disks/1 of n3")
	c.Must("n3", `UNUM down && test -z "$(ls /run/disks/1)" && mount -t tmpfs -o size=1G new /run/disks/1 && `+upWithDisks)
	harness.AwaitOutput(c, "n3", "! UNUM status | grep 'has failed' && UNUM fsck && echo passed", "passed")
	c.Must("n3", readOverDisks+" && cd / && test -e /run/disks/1/unum/disk.json && UNUM leave")
	harness.AwaitOutput(c, "n3", "test -e /run/disks/1/unum || echo erased", "erased")
}
