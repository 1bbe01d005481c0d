package jobfiles

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// A slow flush completes, and one that waits for a volume that is down ends with the error that names the volume.
func TestSubmissionNamesStuckVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(ctx context.Context, _ clock.Instant) error {
			clock.Sleep(ctx, time.Minute)
			return ctx.Err()
		}
		for _, want := range []error{nil, errs.E(errs.Unavailable, "", "", "volume v does not answer")} {
			if err := unlessStuck(slow, func() error { return want })(t.Context(), 0); err != want {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	})
}
