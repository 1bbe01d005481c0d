package agent

import (
	"context"
	"time"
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
