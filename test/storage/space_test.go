package storage

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSpaceComesBack writes and removes more than the disks hold, in turns. Each time the room comes
// back within two minutes, on every disk; what was kept, and what others write and change meanwhile, is
// whole, also when all lose their power while blocks are given back. In the torture tier more than
// 40 GiB go through disks of 4 GiB.
func TestSpaceComesBack(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	size, turns, each := "1G", 1, 400
	if testenv.Runs(testenv.Torture) {
		size, turns, each = "4G", 17, 2500
	}
	c := harness.Up(t, 3, "--disk-size", size)
	c.Must("n1", `mkdir /unum/kept && cd /unum/kept && for i in 1 2 3 4 5 6 7 8; do head -c 3000000 /dev/urandom > $i; done && sha256sum * > /unum/sums && sync sums . 2> /dev/null; sync /unum/sums`)
	whole := func(n string) {
		t.Helper()
		if out, code := c.Sh(n, "cd /unum/kept && sha256sum --quiet -c /unum/sums"); code != 0 {
			t.Errorf("on %s: %s", n, out)
		}
	}
	before := c.Space("n1", "/unum")
	nodes := []string{"n1", "n2", "n3"}
	for turn := range turns {
		n := nodes[turn%3]
		const piece = 100 // MiB: the machine may be busy
		for range each / piece {
			c.Must(n, fmt.Sprintf("head -c %dM /dev/urandom >> /unum/big && sync /unum/big", piece))
		}
		c.Must(n, "rm /unum/big")
		removed := time.Now()
		if now := c.Space(n, "/unum"); now.Size < before.Size-40 || now.Size > before.Size+40 {
			t.Errorf("df said %+v, and says %+v", before, now)
		}
		if turn%3 == 0 { // at some moment of a collection
			time.Sleep(time.Duration(10+time.Now().UnixNano()%20) * time.Second)
			c.Lab("kill", "n1", "n2", "n3")
			c.Lab("start", "n1", "n2", "n3")
		}
		const live = 24e6                         // bytes that are kept
		const allowed = int(live*1.2+300e6) >> 20 // MiB
		most := 0
		for step := 1; ; step++ {
			c.Must(n, fmt.Sprintf(`f=/unum/kept/%d; head -c 200000 /dev/urandom | dd of=$f bs=100000 seek=%d conv=notrunc status=none &&
				cd /unum/kept && sha256sum * > /unum/sums.new && sync /unum/sums.new $f && mv /unum/sums.new /unum/sums`, step%8+1, step%25))
			most = 0
			for _, m := range nodes {
				most = max(most, c.Space(m, "/var/lib/unum").Used)
			}
			if took := time.Since(removed); took > 5*time.Minute {
				t.Fatalf("turn %d: a disk has %d MiB in use after %v; %d are allowed", turn, most, took, allowed)
			}
			if most <= allowed {
				break
			}
		}
		took := time.Since(removed)
		t.Logf("turn %d: the room is back after %v, %d MiB are in use", turn, took.Round(time.Second), most)
		if took > 2*time.Minute {
			harness.TooSlow(t, "turn %d: the limit is two minutes", turn)
		}
		for _, m := range nodes {
			whole(m)
		}
	}
	// The log names blocks that were given back, and after a power loss it is read again.
	harness.Until(t, "no block is missed", time.Minute, func() bool {
		return strings.Count(c.Must("n2", "UNUM nodes --json"), `"missing_blocks": 0`) == 3
	})
}

// A scratch file is written and removed faster than collections come by themselves, and never meets a full disk.
// In the torture tier most of an open image is then punched out: the disks shrink to the live data, and the image does not change.
func TestSpaceIsReused(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 2, "--disk-size", "512M")
	nodes := []string{"n1", "n2"}
	scratch := c.Space("n1", "/unum").Avail * 6 / 10
	for round := range 3 {
		c.Must(nodes[round/2], fmt.Sprintf("head -c %dM /dev/urandom > /unum/scratch && sync /unum/scratch && rm /unum/scratch", scratch))
	}

	if !testenv.Runs(testenv.Torture) { // it waits for two collections
		return
	}
	const pieces, keep = 128, 64 << 10 // of 1 MiB; bytes that stay of each
	c.Must("n1", fmt.Sprintf(`head -c %dM /dev/urandom > /unum/image && sync /unum/image && python3 -c '
import ctypes, os
fd, L = os.open("/unum/image", os.O_RDWR), ctypes.c_long
for i in range(%[1]d): assert ctypes.CDLL(None).fallocate(fd, 3, L((i << 20) + %[2]d), L((1 << 20) - %[2]d)) == 0'`, pieces, keep))
	const look = "stat -c '%s %b %.9Y %.9Z' /unum/image && sha256sum /unum/image"
	want := c.Must("n1", look)
	c.Must("n1", "setsid sleep 600 <> /unum/image > /dev/null 2>&1 &")
	for _, n := range nodes {
		harness.Until(t, n+" holds little more than the live data", 3*time.Minute, func() bool {
			var bytes int
			if _, err := fmt.Sscan(c.Must(n, "find /var/lib/unum -name '*.seg' -printf '%b\\n' 2> /dev/null | awk '{ n += $1 } END { print n * 512 }'"), &bytes); err != nil {
				t.Fatal(err)
			}
			return bytes <= pieces*keep*13/10+12<<20 // what segments keep whatever their size
		})
	}
	harness.Until(t, "df promises no more space", time.Minute, func() bool { return !strings.Contains(c.Must("n1", "UNUM df"), "was removed") })
	for _, n := range nodes {
		if got := c.Must(n, look); got != want {
			t.Errorf("%s sees %s, want %s", n, got, want)
		}
	}
}
