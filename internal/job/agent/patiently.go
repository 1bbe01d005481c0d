package agent

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// patiently bounds a wait whose failure would cost a job. It lasts for the patience, and at least as long as given. A
// stopping daemon waits only that long.
func (m *Manager) patiently(ctx context.Context, least time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, max(least, m.cfg.Patience()))
	overtime := time.AfterFunc(least, func() {
		select {
		case <-m.late:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, func() { overtime.Stop(); cancel() }
}

// announceRetry is the pause before a job's start is reported again.
const announceRetry = 500 * time.Millisecond

// announcePatiently repeats announce during an outage, because a report that timed out may still count as a run. It
// does not if a caller waits for the result, or if a service could start its replica elsewhere.
func (j *job) announcePatiently(ctx context.Context, awaited bool) error {
	for end := time.Now().Add(j.patience()); ; {
		err := j.announce(ctx)
		passing := slices.Contains([]errs.Class{errs.Unavailable, errs.Timeout, errs.NoQuorum, errs.NotLeader}, errs.ClassOf(err))
		if !passing || awaited || j.isReplica() || closed(j.doomed) || time.Now().After(end) || !clock.Sleep(ctx, announceRetry) {
			return err
		}
	}
}
