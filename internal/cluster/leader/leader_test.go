package leader

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/notify"
)

// terms is a group that leads for each context that it is sent.
type terms chan context.Context

func (g terms) Lead(ctx context.Context, f func(context.Context)) error {
	select {
	case term := <-g:
		f(term)
	case <-ctx.Done():
	}
	return ctx.Err()
}

func start(t *testing.T, l Loop) (r *Runner, elect func() (depose func())) {
	g := make(terms, 1)
	r = New(g, slog.New(slog.DiscardHandler))
	go r.Run(t.Context(), l)
	return r, func() func() {
		term, depose := context.WithCancel(t.Context())
		g <- term
		return depose
	}
}

func TestTermsAndPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rounds atomic.Int32
		var changed notify.Broadcast
		release := make(chan struct{})
		_, elect := start(t, Loop{Changed: changed.Wait, Begin: func(workers *sync.WaitGroup) Round {
			workers.Go(func() { <-release })
			return func(context.Context) (Pace, error) {
				rounds.Add(1)
				return Pace{Rest: time.Second, Wait: time.Minute}, nil
			}
		}})
		after := func(d time.Duration, want int32, when string) {
			time.Sleep(d)
			if synctest.Wait(); rounds.Load() != want {
				t.Errorf("%s: %d rounds, want %d", when, rounds.Load(), want)
			}
		}
		after(time.Hour, 0, "as a follower")
		depose := elect()
		after(0, 1, "after the election")
		changed.Notify()
		after(time.Second/2, 1, "during the rest")
		after(time.Second/2, 2, "after the rest")
		after(time.Minute, 3, "without a change")
		depose()
		elect()
		after(time.Hour, 3, "while a worker of the old term runs")
		close(release)
		after(0, 4, "in the new term")
	})
}

func TestFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var result atomic.Pointer[error]
		result.Store(new(error))
		r, elect := start(t, Loop{Name: "queue", Begin: func(*sync.WaitGroup) Round {
			return func(context.Context) (Pace, error) { return Pace{Wait: time.Second}, *result.Load() }
		}})
		depose, broken := elect(), errors.New("broken")
		for i, c := range []struct {
			err, want error
			lasts     time.Duration
		}{
			{broken, nil, failingFor / 2}, {broken, broken, failingFor}, {nil, nil, 2 * time.Second},
			{errs.E(errs.Stale, "", "", "overtaken"), nil, 2 * failingFor}, {broken, broken, 2 * failingFor},
		} {
			result.Store(&c.err)
			if time.Sleep(c.lasts); r.Failing()["queue"] != c.want {
				t.Errorf("step %d: %v, want %v", i, r.Failing(), c.want)
			}
		}
		depose()
		if synctest.Wait(); len(r.Failing()) != 0 {
			t.Errorf("a follower reports %v", r.Failing())
		}
	})
}
