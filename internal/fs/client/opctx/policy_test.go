package opctx

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

type killed struct{ vfs.Origin }

func (killed) Waits()                      {}
func (killed) Abandoned() bool             { return true }
func (killed) Connection() context.Context { return context.Background() }

// frozen thaws after a day of synctest's clock.
type frozen struct{ killed }

func (frozen) Abandoned() bool { return false }
func (frozen) Paused() bool    { return time.Now().UTC().Day() == 1 }

func TestHowLongAChangeWaits(t *testing.T) {
	for name, c := range map[string]struct {
		patience, want time.Duration
		origin         vfs.Origin
		outage, gaveUp bool
	}{
		"no patience":         {outage: true, want: Limit},
		"patience":            {patience: time.Hour, outage: true, want: time.Hour},
		"caller gave up":      {patience: time.Hour, outage: true, gaveUp: true, want: Limit},
		"frozen":              {origin: frozen{}, outage: true, want: 24 * time.Hour},
		"killed":              {patience: time.Hour, origin: killed{}, want: Limit},
		"killed in an outage": {patience: time.Hour, origin: killed{}, outage: true, want: Tick},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := Policy{Patience: func() time.Duration { return c.patience }, Outage: func() bool { return c.outage }}
			caller, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			if c.gaveUp {
				giveUp()
			}
			outer, stop := p.Uninterruptible(caller, vfs.Request{Origin: c.origin})
			defer stop()
			ctx, stop := p.Uninterruptible(outer, vfs.Request{})
			defer stop()
			began := time.Now()
			<-ctx.Done()
			if took := time.Since(began); took < c.want || took > c.want+2*Tick || !errs.Has(Err(ctx, ""), errs.Timeout) {
				t.Errorf("%s: %v after %v", name, Err(ctx, ""), took)
			}
		})
	}
}

func TestRetry(t *testing.T) {
	for patience, want := range map[time.Duration]errs.Class{0: errs.Unavailable, time.Minute: errs.Timeout, time.Hour: errs.NotFound} {
		synctest.Test(t, func(t *testing.T) {
			p, began := Policy{Patience: func() time.Duration { return patience }}, time.Now()
			if err := p.Retry(t.Context(), func() error {
				if time.Since(began) < 2*time.Minute {
					return errs.Unavailable.Err()
				}
				return errs.NotFound.Err()
			}); errs.ClassOf(err) != want {
				t.Errorf("patience %v: %v", patience, err)
			}
		})
	}
}
