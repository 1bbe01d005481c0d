package storage

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A node whose disk another program has filled costs no more than an absent one, and gets its copies afterwards.
func TestOneFullDisk(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 3, "--disk-size", "512M")
	fill := func(n string) {
		c.Must(n, `fallocate -l $(($(df -m --output=avail /var/lib/unum | tail -1) - 5))M /var/lib/unum/filler`)
	}
	before := c.Space("n1", "/unum").Avail
	fill("n3")
	harness.Until(t, "n1 knows of the full disk", time.Minute, func() bool { return c.Space("n1", "/unum").Avail < before-64 })
	for _, n := range []string{"n1", "n3"} {
		c.Must(n, "mkdir /unum/"+n+" && cd /unum/"+n+" && head -c 20M /dev/urandom > file && sha256sum file > sum && sync file")
	}

	fill("n2")
	harness.Until(t, "n1 refuses writes that would have one copy", time.Minute, func() bool {
		return strings.Contains(c.Run("n1", "echo more > /unum/more").Err, "No space left")
	})

	c.Must("n2", "rm /var/lib/unum/filler")
	c.Must("n3", "rm /var/lib/unum/filler")
	harness.Until(t, "n3 has its copies", 2*time.Minute, func() bool {
		return strings.Count(c.Must("n1", "UNUM nodes --json"), `"missing_blocks": 0`) == 3
	})
	c.Must("n3", "cd /unum/n1 && sha256sum -c sum")
}
