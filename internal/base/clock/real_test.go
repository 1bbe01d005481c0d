package clock

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// bootTime reads the clock itself.
func bootTime(t *testing.T) Instant {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		t.Fatal(err)
	}
	return Instant(ts.Nano())
}

// TestNowIsBootTime: however Now comes to it, it shows the boot-time clock, and never goes back;
// also when the machine has slept since it was read, or the time of day was set.
func TestNowIsBootTime(t *testing.T) {
	last := Real.Now()
	look := func(what string) {
		t.Helper()
		before := bootTime(t)
		now := Real.Now()
		if after := bootTime(t); now < before.Add(-apart) || now > after.Add(apart) {
			t.Errorf("%s: %v off", what, now.Sub(before))
		}
	}
	for range 1000 {
		now := Real.Now()
		if now < last {
			t.Fatalf("it went back by %v", last.Sub(now))
		}
		last = now
	}
	look("as it is")
	r := *read.Load()
	slept := reading{ahead: r.ahead - time.Hour, day: r.day - time.Hour} // as it was read an hour of sleep ago
	read.Store(&slept)
	look("after a sleep")
	read.Store(&reading{ahead: r.ahead, day: r.day + time.Hour})
	look("after the time of day was set")
}

func BenchmarkNow(b *testing.B) {
	for b.Loop() {
		Real.Now()
	}
}
