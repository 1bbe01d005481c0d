package jobfiles

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// SecureForSubmission is Secure, but fails with the name of a volume that is down instead of waiting for that volume.
func (j *Files) SecureForSubmission(ctx context.Context, since clock.Instant) error {
	return unlessStuck(j.Secure, j.stuckVolume)(ctx, since)
}

const (
	// stuckAfter is how long a volume must have been out of reach before a submission names it. It exceeds an election.
	stuckAfter = 8 * time.Second
	// stuckPoll is how often a submission that waits for its flush looks for such a volume.
	stuckPoll = time.Second
)

// stuckVolume fails if this node has pending changes in a volume that is down, other than the root volume.
func (j *Files) stuckVolume() error {
	for _, v := range j.Catalog.Volumes().List {
		if !j.Flushed(v.ID) && j.Missed(v.ID) >= stuckAfter {
			return errs.E(errs.Unavailable, "", "", "this node has unflushed changes in volume %s, which does not answer", v.Name).
				WithRemedy("unum status, or submit on another node")
		}
	}
	return nil
}

// unlessStuck ends a call of secure with the error of stuck, which unum submit prints before it tries again. The flush
// cannot omit that volume, because the job may read what was written there.
func unlessStuck(secure func(context.Context, clock.Instant) error, stuck func() error) func(context.Context, clock.Instant) error {
	return func(ctx context.Context, since clock.Instant) error {
		ctx, cancel := context.WithCancel(ctx)
		why := make(chan error, 1)
		go func() {
			var err error
			for err == nil && clock.Sleep(ctx, stuckPoll) {
				err = stuck()
			}
			why <- err
			cancel()
		}()
		err := secure(ctx, since)
		cancel()
		if cause := <-why; err != nil && cause != nil {
			return cause
		}
		return err
	}
}
