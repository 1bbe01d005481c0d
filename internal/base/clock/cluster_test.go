package clock

import (
	"testing"
	"time"
)

// still is a clock that moves only when it is set.
type still struct{ wall, boot time.Duration }

func (s *still) Now() Instant    { return Instant(s.boot) }
func (s *still) Wall() time.Time { return time.Unix(0, int64(s.wall)) }

func TestCorrected(t *testing.T) {
	const ms = time.Millisecond
	machine := &still{wall: 10 * time.Hour}
	c := NewCorrected(machine)
	for _, step := range []struct {
		what string
		do   func()
		want time.Duration
	}{
		{"before a measurement", func() {}, 10 * time.Hour},
		{"the newest file is older", func() { c.NotBefore(time.Unix(0, 0)) }, 10 * time.Hour},
		{"it is newer", func() { c.NotBefore(time.Unix(11*3600, 0)); c.NotBefore(time.Unix(12*3600, 0)) }, 12 * time.Hour},
		{"a right clock is used as it is", func() { c.Correct(-ms, 3*ms) }, 10 * time.Hour},
		{"a measurement counts more", func() { c.NotBefore(time.Unix(12*3600, 0)) }, 10 * time.Hour},
		{"setting it changes nothing", func() { machine.wall = time.Hour }, 10 * time.Hour},
		{"a wrong clock", func() { <-c.Stepped(); c.Correct(9*time.Hour, 9*time.Hour+ms) }, 10 * time.Hour},
		{"a vague measurement", func() { c.Correct(0, 20*time.Hour) }, 10 * time.Hour},
		{"without a network", c.Unreachable, 10 * time.Hour},
		{"a sleep", func() { machine.wall, machine.boot = 2*time.Hour, time.Hour }, 11 * time.Hour},
		{"the clock is put right", func() { machine.wall = 11*time.Hour + ms; c.Correct(-2*ms, 2*ms) }, 11*time.Hour + ms},
		{"the reference is set back", func() { c.Correct(-time.Hour-2*ms, -time.Hour-ms) }, 10 * time.Hour},
		{"set without a network", func() { machine.wall = 30 * time.Hour; c.Unreachable() }, 30 * time.Hour},
	} {
		if step.do(); c.Wall().UnixNano() != int64(step.want) {
			t.Fatalf("%s: %v, want %v", step.what, time.Duration(c.Wall().UnixNano()), step.want)
		}
	}
}
