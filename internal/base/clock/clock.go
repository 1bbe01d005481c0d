// Package clock measures elapsed time, including suspension, and reads the time of day.
//
// Leases depend on durations, never on the time of day. Durations come from CLOCK_BOOTTIME, which
// advances during suspend, so a laptop that slept for an hour wakes with its leases expired. The
// time of day is used only for stored or shared timestamps, such as the validity of certificates
// and tokens and a job's start time. Timers use Go's own clock.
//
// Clock has two implementations: Real, and Shifted, which a lab adjusts while the daemon runs.
// Now and Wall read the process's clock, which is Real unless Use replaced it. Cluster reads the time
// of day with which shared files are stamped.
package clock

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Instant is a point of the machine's boot-time clock, in nanoseconds. Instants
// of different machines cannot be compared.
type Instant int64

// Clock tells both times. Safe for concurrent use.
type Clock interface {
	// Now reads the boot-time clock, which never goes back.
	Now() Instant
	// Wall reads the time of day, which jumps both ways. It has no monotonic part:
	// differences are those of times of day.
	Wall() time.Time
}

// Real is the machine's clock.
var Real Clock = real{}

type real struct{}

// Now is asked some ten times for each call of a program on the tree, and reading the boot-time
// clock is a system call. Go's clock costs none, and stands still only while the machine sleeps:
// then the time of day runs ahead of it, as when that is set.
func (real) Now() Instant {
	t := time.Now()
	since := t.Sub(began)
	day := time.Duration(t.UnixNano()) - since
	if r := read.Load(); r != nil && (day-r.day).Abs() < apart {
		return Instant(since + r.ahead)
	}
	var ts unix.Timespec
	var mono time.Duration
	for between := apart; between >= apart/4; { // else the two were read too far apart
		mono = time.Since(began)
		if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
			panic("clock: CLOCK_BOOTTIME: " + err.Error()) // exists since Linux 2.6.39
		}
		between = time.Since(began) - mono
	}
	r := &reading{ahead: time.Duration(ts.Nano()) - mono, day: day}
	if old := read.Load(); old != nil && (r.ahead-old.ahead).Abs() < apart {
		r.ahead = old.ahead // it has not slept: what differs is the time between two readings
	}
	read.Store(r)
	return Instant(time.Since(began) + r.ahead)
}

// apart is by how much two clocks must have moved apart to count: a sleep takes longer.
const apart = time.Millisecond

// reading is by how much the boot-time clock was ahead of Go's, which counts from began, and the
// time of day too.
type reading struct{ ahead, day time.Duration }

var (
	began = time.Now()
	read  atomic.Pointer[reading]
)

func (real) Wall() time.Time { return time.Now().Round(0) }

var process atomic.Pointer[Shifted] // nil: Real

// Use makes s the process's clock, for a daemon that is alone in its process.
func Use(s *Shifted) { process.Store(s) }

// Now reads the boot-time clock of the process.
func Now() Instant {
	if s := process.Load(); s != nil {
		return s.Now()
	}
	return Real.Now()
}

// Wall reads the process's time of day.
func Wall() time.Time {
	if s := process.Load(); s != nil {
		return s.Wall()
	}
	return Real.Wall()
}

// Machine returns the machine's instant at which the process's clock shows i, for
// other processes and for the kernel, which know nothing of the shift.
func Machine(i Instant) Instant {
	if s := process.Load(); s != nil {
		return i.Add(-time.Duration(s.boot.Load()))
	}
	return i
}

// Add returns i moved by d.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Sub returns the time from j to i.
func (i Instant) Sub(j Instant) time.Duration { return time.Duration(i - j) }

// Before reports whether i comes before j.
func (i Instant) Before(j Instant) bool { return i < j }
