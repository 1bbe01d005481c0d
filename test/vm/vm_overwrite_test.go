package vm

import (
	"fmt"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A Linux guest overwrites its disk at random, for half an hour in the torture tier, and reads pages back. Its node then
// loses power, and the guest verifies the whole disk on another. The test prints the rate of each period.
func TestGuestOverwritesItsDisk(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	c := upForVMs(t, "--disk-size", "4G") // with less, compaction lacks ample space and holds the guest back
	g, address := linuxGuest(c, "scribbler")
	const bootMiB, batch = 33, 16 // as in scribbler.c
	periods := testenv.Pick(3, 3, 10)
	period, size := testenv.Pick(3*time.Second, 3*time.Second, 3*time.Minute), testenv.Pick(32, 32, 1024)
	c.Must("n1", fmt.Sprintf("truncate -s %dM /unum/scribbler.img && UNUM vm create scribbler --mem 192M --disk /unum/scribbler.img --net=%s", bootMiB+size, address))
	job := placeOn(g, "n2")

	ask := connectTo(c, job, address+" 7")
	last := ask()
	var rates []float64
	for i := range periods {
		began, before := time.Now(), last
		for time.Since(began) < period {
			last = ask()
		}
		rates = append(rates, float64(last.synced-before.synced)/time.Since(began).Seconds())
		t.Logf("period %d of %v: %.0f writes/s, %.2f of the first; %d MiB written to a disk of %d", i+1, period, rates[i], rates[i]/rates[0], last.synced>>8, size)
	}

	c.Lab("kill", "n2")
	harness.Until(t, "it boots elsewhere", harness.MigrationLimit, func() bool { return g.AwaitState("n1", "running").Node != "n2" })
	placeOn(g, "n3")                                                                   // the test connects from n1, which cannot reach its own guests
	if now := connectTo(c, job, "scribbler.unum 7")(); now.found < last.synced-batch { // the count lags by a batch
		t.Errorf("the guest had synced %d writes, and finds %d", last.synced, now.found)
	}
}
