package storage

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestFsck: while programs on all nodes write, overwrite, move and remove files, and snapshots come and go,
// unum fsck says each time that nothing is wrong. Then a node dies, and it says that.
func TestFsck(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "mkdir /unum/w && UNUM volume create v")
	var wg sync.WaitGroup
	var rounds []*atomic.Int32
	stop := make(chan struct{})
	again := func(node, script string) { // until stop
		done := new(atomic.Int32)
		rounds = append(rounds, done)
		wg.Go(func() {
			for ; ; done.Add(1) {
				select {
				case <-stop:
					return
				default:
				}
				if out, code := c.Sh(node, script); code != 0 {
					t.Errorf("%s: %s: %d %s", node, script, code, out)
					return
				}
			}
		})
	}
	for _, n := range []string{"n1", "n2", "n3"} {
		again(n, `cd /unum/w && mkdir -p `+n+` ../v/`+n+` && for i in 1 2 3 4 5 6; do head -c ${i}00000 /dev/urandom > `+n+`/$i; cp `+n+`/$i ../v/`+n+`/; ln -f `+n+`/$i `+n+`/l$i; done &&
			mv `+n+`/1 `+n+`/2 && head -c 70000 /dev/zero | dd of=`+n+`/3 bs=7000 seek=9 conv=notrunc status=none && sync `+n+`/3 && truncate -s 1000 `+n+`/4 && rm -r `+n+` ../v/`+n)
	}
	again("n2", "UNUM volume snapshot root s --alone && UNUM volume snapshot v s && sleep 0.5 && UNUM volume snapshot --delete root s && UNUM volume snapshot --delete v s")
	runs := 0
	some := func() bool { // of each has been done
		return runs >= 3 && !slices.ContainsFunc(rounds, func(n *atomic.Int32) bool { return n.Load() < 2 })
	}
	for end := time.Now().Add(time.Minute); !some() && !t.Failed(); runs++ {
		if time.Now().After(end) {
			t.Error("the programs do not get on")
		}
		flags := []string{"", "--read", "--repair"}[runs%3]
		if out, code := c.Sh([]string{"n1", "n3"}[runs%2], "UNUM fsck "+flags); code != 0 || strings.Count(out, " is checked: ") != 2 || !strings.Contains(out, "nothing is wrong") {
			t.Errorf("nothing is wrong, and fsck %s ends with %d:\n%s", flags, code, out)
		}
	}
	close(stop)
	wg.Wait()

	if out := c.Must("n1", "echo small > /unum/v/f && sync /unum/v/f && UNUM fsck /unum/v"); !strings.Contains(out, "volume v is checked: 1 file or directory") {
		t.Errorf("the root is not counted, as in df: %s", out)
	}

	c.Lab("kill", "n3")
	harness.Until(t, "fsck says that n3 does not answer", time.Minute, func() bool {
		out, code := c.Sh("n1", "UNUM fsck root")
		return code == 8 && strings.Contains(out, "the data on n3 was not checked: it does not answer") && !strings.Contains(out, "nothing is wrong")
	})
}
