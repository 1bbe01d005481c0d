package test

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
)

// holds polls a condition until it is true or the limit has passed. The pause grows with
// the wait: most conditions start a process in a node, and the nodes need the processors.
func holds(limit time.Duration, ok func() bool) bool {
	limit = slowdown.Timeout(limit)
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > limit {
			return false
		}
		time.Sleep(min(20*time.Millisecond+waited/8, 500*time.Millisecond))
	}
	return true
}

// until waits for a condition, and ends the test if it does not come true in time.
func until(t *testing.T, what string, limit time.Duration, ok func() bool) {
	t.Helper()
	if !holds(limit, ok) {
		t.Fatalf("not within %v: %s", slowdown.Timeout(limit), what)
	}
}
