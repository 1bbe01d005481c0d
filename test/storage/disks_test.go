package storage

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestDisksAddUp: five disks hold more than one of them, two copies of everything. All of it
// is there when a machine dies, and when another leaves, which moves what it kept to the rest.
func TestDisksAddUp(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	size := "512M"
	if testenv.Runs(testenv.Torture) {
		size = "1G"
	}
	c := harness.Up(t, 5, "--disk-size", size)
	one := c.Space("n1", "/var/lib/unum").Size
	c.Must("n1", "UNUM record put settings/copies 2")
	harness.Until(t, "there is room for what two and a half disks hold", time.Minute, func() bool { return c.Space("n4", "/unum").Size > one*3/2 })
	const file = 20
	files := one*11/10/file + 1
	c.Must("n1", "mkdir /unum/much")
	for i := range files { // one by one: the machine may be busy
		c.Must("n1", fmt.Sprintf("cd /unum/much && head -c %dM /dev/urandom > %d && md5sum %d >> /unum/sums && sync /unum/sums", file, i, i))
	}
	for _, n := range []string{"n1", "n2", "n3", "n4", "n5"} {
		if r := c.Space(n, "/var/lib/unum"); r.Used > r.Size*3/4 {
			t.Errorf("%s has %d of %d MiB in use: the others have less", n, r.Used, r.Size)
		}
	}
	whole := func(what, node string) {
		t.Helper()
		if out, code := c.Sh(node, "cd /unum/much && md5sum --quiet -c /unum/sums"); code != 0 {
			t.Errorf("%s: %s", what, out)
		}
	}
	c.Lab("kill", "n4")
	whole("a machine has died", "n5")
	c.Lab("start", "n4")
	harness.Until(t, "n4 is back", time.Minute, func() bool { _, code := c.Sh("n4", "cat /unum/sums"); return code == 0 })
	if out := c.Must("n5", "UNUM leave 2>&1"); !strings.Contains(out, "has left its cluster") {
		t.Errorf("n5 leaves: %s", out)
	}
	whole("a machine has left", "n2")
	c.Lab("kill", "n1") // with that, one copy of some is gone that n5 had too
	whole("and another has died", "n3")
}
