package container

import (
	"cmp"
	"strings"
	"time"
)

// Docker's defaults for a health check.
const (
	defaultInterval      = 30 * time.Second // between two checks
	defaultTimeout       = 30 * time.Second // of one check
	defaultStartInterval = 5 * time.Second  // between two checks of a container that is starting
	defaultRetries       = 3                // failures in a row that make a container unhealthy
)

// firstPause is the shortest pause between two checks. While a container starts, it doubles up to StartInterval.
const firstPause = 250 * time.Millisecond

// Check refuses a malformed health check.
func (h *Health) Check() error {
	if min(h.Interval, h.Timeout, h.StartPeriod, h.StartInterval) < 0 {
		return invalid("a health check's times must not be negative")
	}
	if len(h.Test) > 0 && h.Test[0] != "NONE" && len(h.Argv()) == 0 {
		return invalid("invalid health check %.100q: want NONE, or CMD or CMD-SHELL and a command", strings.Join(h.Test, " "))
	}
	return nil
}

// Argv returns the command of the check, or nil if there is none.
func (h *Health) Argv() []string {
	switch {
	case len(h.Test) < 2:
	case h.Test[0] == "CMD":
		return h.Test[1:]
	case h.Test[0] == "CMD-SHELL":
		return append([]string{"/bin/sh", "-c"}, h.Test[1:]...)
	}
	return nil
}

// Over completes h with an image's check and the defaults.
func (h Health) Over(image Health) Health {
	if len(h.Test) == 0 {
		h.Test = image.Test
	}
	return Health{Test: h.Test,
		Interval:      cmp.Or(h.Interval, image.Interval, defaultInterval),
		Timeout:       cmp.Or(h.Timeout, image.Timeout, defaultTimeout),
		StartPeriod:   cmp.Or(h.StartPeriod, image.StartPeriod),
		StartInterval: cmp.Or(h.StartInterval, image.StartInterval, defaultStartInterval),
		Retries:       cmp.Or(h.Retries, image.Retries, defaultRetries)}
}

// Condition is what a container's health command has shown.
type Condition uint8

// The conditions.
const (
	Unchecked Condition = iota // the container has no health command
	Starting
	Healthy
	Unhealthy
)

// Verdict is the result of a container's checks so far.
type Verdict struct {
	Condition Condition `cbor:"1,keyasint"`
	Why       string    `cbor:"2,keyasint,omitempty"` // the last check failed; never a text of the container's
	Failures  uint32    `cbor:"3,keyasint,omitempty"` // in a row
}

// Next counts a check that has ended at the given age of the container, with an empty failure if it passed.
//
// A starting container is checked more often than by Docker, so that a failover does not take a whole interval. It still
// gets as much time as there.
func (h *Health) Next(v Verdict, age time.Duration, failure string) Verdict {
	if failure == "" {
		return Verdict{Condition: Healthy}
	}
	v.Why, v.Failures = failure, v.Failures+1
	early := v.Condition == Starting && (age-h.StartPeriod)/time.Duration(h.Retries) < h.Interval
	if !early && v.Failures >= h.Retries {
		v.Condition = Unhealthy
	}
	return v
}

// Pause returns the time until the next check.
func (h *Health) Pause(v Verdict, age time.Duration) time.Duration {
	switch v.Condition {
	case Starting:
		return max(firstPause, min(age, h.StartInterval, h.Interval))
	case Unhealthy: // it is replaced unless it recovers soon
		return max(firstPause, min(h.Interval, defaultStartInterval))
	}
	return max(firstPause, h.Interval)
}
