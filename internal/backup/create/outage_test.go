package create

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

func TestRetrier(t *testing.T) {
	const patience = 5 * time.Minute
	away := errs.Unavailable.Err()
	breakAfter := func(r *retrier, n int) error {
		_, err := io.ReadAll(&watchedStream{in: io.MultiReader(bytes.NewReader(make([]byte, n)), iotest.ErrReader(away)), retrier: r})
		return err
	}
	for name, c := range map[string]struct {
		dials int // that succeed
		work  func(r *retrier, minutes int) error
		want  int // minutes until it gives up
		last  bool
	}{
		"no daemon at the start": {0, nil, 0, false},
		"bad destination":        {1e3, func(*retrier, int) error { return away }, 0, false},
		"the daemon stays away":  {1, func(r *retrier, _ int) error { return breakAfter(r, 1) }, 5, false},
		"stuck at one file":      {1e3, func(r *retrier, _ int) error { return breakAfter(r, 1) }, 5, true},
		"progress for a while":   {1e3, func(r *retrier, minutes int) error { return breakAfter(r, min(minutes, 7)) }, 12, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := &retrier{notef: t.Logf, patience: patience, furthest: map[[2]string]int64{}}
			r.connect = func(_ context.Context, f func(*api.Client) error) error {
				if c.dials--; c.dials < 0 {
					return away
				}
				return f(nil)
			}
			start, told := time.Now(), false
			minutes := func() int { return int(time.Since(start).Minutes()) }
			err := r.do(t.Context(), func(_ *api.Client, last bool) error { told = last; return c.work(r, minutes()) })
			if !errs.Has(err, errs.Unavailable) || minutes() != c.want || told != c.last {
				t.Errorf("%s: %v after %v, last %v", name, err, time.Since(start), told)
			}
		})
	}
}
