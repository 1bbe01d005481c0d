package vm

import (
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// firstDowntime is how long the last pass over a guest's memory may take, during which the guest is paused. It
	// doubles up to maxDowntime while the guest changes its memory too fast.
	firstDowntime = 20 * time.Millisecond
	maxDowntime   = 640 * time.Millisecond
	// freePasses is the number of passes before the first doubling, and relaxEvery the least time between two.
	freePasses = 4
	relaxEvery = 500 * time.Millisecond
	// maxPasses is after how many passes at maxDowntime a migration is given up. QEMU has throttled the guest fully by then.
	maxPasses = 15
	// stallLimit is how long a migration may send nothing.
	stallLimit = 30 * time.Second
	// maxCopies bounds a stream, in multiples of the guest's memory. It and transferLimit hold whatever QEMU reports.
	maxCopies     = 100
	transferLimit = time.Hour
)

// convergence decides how a migration goes on that has not finished yet. Times count from its beginning.
type convergence struct {
	memory   int64
	downtime time.Duration

	passes  int64 // at the last doubling
	relaxed time.Duration
	sent    int64
	moved   time.Duration // when sent last grew
}

// step takes the progress so far. It reports whether downtime has changed, or why the migration must end.
func (c *convergence) step(now time.Duration, passes, sent int64) (changed bool, err error) {
	if sent > c.sent {
		c.sent, c.moved = sent, now
	}
	switch {
	case now-c.moved > stallLimit:
		return false, errs.E(errs.Timeout, "", "", "no memory was transferred for %v", stallLimit)
	case now > transferLimit:
		return false, errs.E(errs.Timeout, "", "", "the guest's memory was not transferred within %v", transferLimit)
	case c.downtime == maxDowntime && passes-c.passes > maxPasses, sent > maxCopies*max(c.memory, 1<<30):
		return false, errs.E(errs.Busy, "", "", "the guest changes its memory faster than the network copies it, even when throttled")
	case c.downtime < maxDowntime && passes > max(c.passes, freePasses) && now-c.relaxed >= relaxEvery:
		c.downtime, c.passes, c.relaxed = min(2*c.downtime, maxDowntime), passes, now
		return true, nil
	}
	return false, nil
}
