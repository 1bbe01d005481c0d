package clock

import (
	"sync/atomic"
	"time"
)

// stepFrom is by how much the time of day must have moved against the boot-time clock to count as set.
const stepFrom = 100 * time.Millisecond

// Corrected estimates another time of day, the reference, from a machine's clock and measurements. Setting the
// machine's time of day does not move the estimate. Before the first measurement it is the machine's time.
type Corrected struct {
	base    Clock
	last    atomic.Pointer[correction]
	stepped chan struct{}
}

type correction struct {
	offset time.Duration // of the reference from the machine's time of day
	day    time.Duration // of the machine's time of day from its boot-time clock, at that moment
	guess  bool          // it comes from NotBefore
}

// NewCorrected returns an estimate that is based on c.
func NewCorrected(c Clock) *Corrected { return &Corrected{base: c, stepped: make(chan struct{}, 1)} }

// read returns the machine's time of day, and how far that is ahead of its boot-time clock.
func (c *Corrected) read() (wall time.Time, day time.Duration) {
	wall = c.base.Wall()
	return wall, time.Duration(wall.UnixNano() - int64(c.base.Now()))
}

// step returns by how much the machine's time of day has been set since the correction.
func (r *correction) step(day time.Duration) time.Duration {
	if step := day - r.day; step.Abs() >= stepFrom {
		return step
	}
	return 0
}

// Wall returns the estimate.
func (c *Corrected) Wall() time.Time {
	r := c.last.Load()
	if r == nil {
		return c.base.Wall()
	}
	wall, day := c.read()
	step := r.step(day)
	if step != 0 {
		select {
		case c.stepped <- struct{}{}:
		default:
		}
	}
	return wall.Add(r.offset - step)
}

// Stepped receives when Wall finds that the machine's time of day has been set, which calls for a measurement.
func (c *Corrected) Stepped() <-chan struct{} { return c.stepped }

// Correct takes a measurement: the reference is ahead of the machine's time of day by least to most. The estimate
// moves no more than it must, so a machine whose clock is right keeps using exactly that.
func (c *Corrected) Correct(least, most time.Duration) {
	_, day := c.read()
	var offset time.Duration
	if r := c.last.Load(); r != nil && r.step(day) == 0 && !r.guess {
		offset = r.offset
	}
	c.last.Store(&correction{offset: min(max(offset, least), most), day: day})
}

// NotBefore says that the reference has already shown t. Until the first measurement, the estimate continues from there
// if the machine's clock is behind.
func (c *Corrected) NotBefore(t time.Time) {
	if r := c.last.Load(); (r == nil || r.guess) && c.Wall().Before(t) {
		wall, day := c.read()
		c.last.CompareAndSwap(r, &correction{offset: t.Sub(wall), day: day, guess: true})
	}
}

// Unreachable says that a measurement has failed. If the machine's time of day has been set since the last one, that
// is the latest evidence, and replaces the estimate.
func (c *Corrected) Unreachable() {
	if _, day := c.read(); c.last.Load() != nil && c.last.Load().step(day) != 0 {
		c.last.Store(&correction{day: day})
	}
}

var cluster atomic.Pointer[Corrected]

// UseCluster makes c the source of Cluster, for a daemon that is alone in its process.
func UseCluster(c *Corrected) { cluster.Store(c) }

// Cluster returns the time of day on which the cluster's nodes agree. Whatever stamps a shared file uses it, so that
// later changes get later times on every node. Outside a daemon it is Wall.
func Cluster() time.Time {
	if c := cluster.Load(); c != nil {
		return c.Wall()
	}
	return Wall()
}

// OfCluster is the Clock whose time of day is Cluster.
type OfCluster struct{}

// Now implements Clock.
func (OfCluster) Now() Instant { return Now() }

// Wall implements Clock.
func (OfCluster) Wall() time.Time { return Cluster() }
