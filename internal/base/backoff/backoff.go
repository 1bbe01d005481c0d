// Package backoff spaces out repeated attempts with delays that double up to a limit.
//
// The delays have no jitter. The caller keeps its loop and decides which errors deserve another attempt.
package backoff

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v6"

	"github.com/unum-os/unum/internal/base/clock"
)

// Backoff is a sequence of delays. It is not safe for concurrent use.
type Backoff struct{ delays backoff.ExponentialBackOff }

// New returns the sequence first, 2×first, 4×first and so on, up to limit.
func New(first, limit time.Duration) Backoff {
	return Backoff{backoff.ExponentialBackOff{InitialInterval: first, Multiplier: 2, MaxInterval: limit}}
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration { return b.delays.NextBackOff() }

// Wait sleeps for the next delay. It returns false if ctx ends first.
func (b *Backoff) Wait(ctx context.Context) bool { return clock.Sleep(ctx, b.Next()) }

// Reset starts the sequence again.
func (b *Backoff) Reset() { b.delays.Reset() }

// After returns the delay that follows last in the sequence of New, or first if last is 0. It is for a caller that
// keeps or adjusts the last delay itself.
func After(last, first, limit time.Duration) time.Duration { return min(max(2*last, first), limit) }

// Nth returns the delay at index n of the sequence of New, for a caller that counts its attempts. A negative n counts as 0.
func Nth(n int, first, limit time.Duration) time.Duration {
	delay := min(first, limit)
	for ; n > 0 && delay < limit; n-- {
		delay = After(delay, first, limit)
	}
	return delay
}
