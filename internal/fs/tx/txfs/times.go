package txfs

import (
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Other programs see a transaction's changes only at the commit. With the earlier times at which the command made them,
// make would take a result that was built meanwhile for up to date. The commit therefore moves every time within the
// transaction's run to the present, and keeps their order, so that what the command has built stays up to date.

// stampStep is the nanoseconds between moved times. Operations without a time advance a ctime by one each, and a
// float64 of seconds must still tell two times apart.
const stampStep = 1 << 10

// timeline moves a transaction's times.
type timeline struct {
	times []int64 // those within the run, sorted and distinct
	end   int64   // where the last one moves
}

// newTimeline collects the times in the operations of all volumes.
func (v *View) newTimeline() (l timeline) {
	now := clock.Cluster().UnixNano()
	for _, vol := range v.volumes {
		for op := range vol.logged {
			for _, t := range [...]int64{op.Time, op.Atime, op.Mtime} {
				if v.began <= t && t <= now && (len(l.times) == 0 || t != l.times[len(l.times)-1]) {
					l.times = append(l.times, t)
				}
			}
		}
	}
	slices.Sort(l.times)
	l.times = slices.Compact(l.times)
	l.end = clock.Cluster().UnixNano()
	return l
}

// move returns the time that t becomes. Those from outside the run, as tar and touch -d set them, stay.
func (l *timeline) move(t int64) int64 {
	if i, within := slices.BinarySearch(l.times, t); within {
		return l.end - int64(len(l.times)-1-i)*stampStep
	}
	return t
}

// stamped yields a volume's operations with their moved times.
func (vol *volume) stamped(yield func(meta.Op) bool) {
	l := &vol.view.timeline
	for op := range vol.logged {
		if op.Time, op.Atime, op.Mtime = l.move(op.Time), l.move(op.Atime), l.move(op.Mtime); !yield(op) {
			return
		}
	}
}
