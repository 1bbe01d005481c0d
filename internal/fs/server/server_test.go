package server

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// A host whose disk fails ends, and another leads: who asked it asks there, and
// what he did has not failed.
func TestFailingDiskIsNoAnswer(t *testing.T) {
	for class, want := range map[errs.Class]errs.Class{errs.IO: errs.Unavailable, errs.Corrupt: errs.Corrupt, errs.NoSpace: errs.NoSpace, errs.NotFound: errs.NotFound} {
		err := forClient("vice.x", errs.E(class, "write", "log", "it is so"))
		if got := errs.ClassOf(err); got != want {
			t.Errorf("%v is told as %v", class, got)
		}
	}
	if err := forClient("vice.x", nil); err != nil {
		t.Error(err)
	}
}

// deposed is a replica that takes no proposal any more.
type deposed struct{ Replica }

func (deposed) Propose(context.Context, []byte) (any, uint64, error) {
	return nil, 0, errs.NotLeader.Err()
}

// Requests that entered before the tenure ended may let others' leases be recalled when
// it has waited for all that it had begun: a WaitGroup does not bear that.
func TestLateRequestsBeginNothing(t *testing.T) {
	l := newLeadership(New(Config{Replica: deposed{}, Log: slog.New(slog.DiscardHandler)}), 1)
	l.end(errors.New("another leads"))
	l.run()
	l.mu.Lock()
	l.spawn(func() { t.Error("begun after the end") })
	l.mu.Unlock()
	l.wg.Wait()
}
