package backoff

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelays(t *testing.T) {
	b := New(50*time.Millisecond, time.Second)
	for range 2 {
		for i, want := range []time.Duration{50, 100, 200, 400, 800, 1000, 1000} {
			if got := b.Next(); got != want*time.Millisecond {
				t.Errorf("delay %d is %v, want %d ms", i, got, want)
			}
		}
		b.Reset()
	}
}

func TestWaitEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b, start, waits := New(time.Second, time.Minute), time.Now(), 0
		for b.Wait(ctx) {
			waits++
		}
		if took := time.Since(start); waits != 2 || took != 5*time.Second {
			t.Errorf("%d full waits in %v, want 2 in 5s", waits, took)
		}
	})
}

func TestAfterAndNthFollowTheSequence(t *testing.T) {
	const first, limit = time.Second, 10 * time.Second
	delays, last := New(first, limit), time.Duration(0)
	for n := range 70 {
		want := delays.Next()
		if last = After(last, first, limit); last != want || Nth(n, first, limit) != want {
			t.Errorf("delay %d: After gives %v and Nth %v, want %v", n, last, Nth(n, first, limit), want)
		}
	}
}
