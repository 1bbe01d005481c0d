package create

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// firstResume and lastResume bound the pauses between a backup's attempts during an outage.
const (
	firstResume = time.Second
	lastResume  = 10 * time.Second
)

// outage is a failure of the cluster, not of the destination, that may pass.
type outage struct{ error }

func (o outage) Unwrap() error { return o.error }

// markOutage marks an error of the control API if it may pass. A daemon that stops interrupts its requests.
func markOutage(err error) error {
	if errs.Transient(err) || errs.Has(err, errs.Interrupted) {
		return outage{err}
	}
	return err
}

// retrier repeats work during outages, until it has made no progress for the patience.
type retrier struct {
	connect  api.Connector
	notef    func(format string, args ...any)
	patience time.Duration

	begun    bool                // a daemon has been reached
	stalled  time.Time           // the first failure since the last progress, or zero
	furthest map[[2]string]int64 // bytes read, by volume and snapshot: reading them again is no progress
}

// do calls f with a new connection for each attempt. last says that the patience is over.
func (r *retrier) do(ctx context.Context, f func(c *api.Client, last bool) error) error {
	r.stalled = time.Time{}
	for pauses := backoff.New(firstResume, lastResume); ; {
		last, connected := !r.stalled.IsZero() && time.Since(r.stalled) >= r.patience, false
		err := r.connect(ctx, func(c *api.Client) error {
			r.begun, connected = true, true
			return f(c, last)
		})
		if r.begun && !connected {
			err = markOutage(err)
		}
		if last || ctx.Err() != nil || !errors.As(err, new(outage)) {
			return err
		}
		if r.stalled.IsZero() {
			r.stalled = time.Now()
			r.notef("waiting up to %v for the cluster: %s", r.patience, errs.Line(err))
		}
		if !pauses.Wait(ctx) {
			return context.Cause(ctx)
		}
	}
}

// watched is a cluster whose outages and progress a retrier sees.
type watched struct {
	repo.Cluster
	retrier *retrier
}

func (w watched) Capture(ctx context.Context, snapshot string, secrets bool) (*repo.Capture, error) {
	c, err := w.Cluster.Capture(ctx, snapshot, secrets)
	return c, markOutage(err)
}

func (w watched) Snapshots(ctx context.Context) ([]repo.Snapshot, error) {
	all, err := w.Cluster.Snapshots(ctx)
	return all, markOutage(err)
}

func (w watched) DeleteSnapshot(ctx context.Context, volume, name string) error {
	return markOutage(w.Cluster.DeleteSnapshot(ctx, volume, name))
}

func (w watched) Send(ctx context.Context, volume, snapshot, since string, omit func(string)) io.Reader {
	return &watchedStream{in: w.Cluster.Send(ctx, volume, snapshot, since, omit), retrier: w.retrier, key: [2]string{volume, snapshot}}
}

type watchedStream struct {
	in      io.Reader
	retrier *retrier
	key     [2]string
	read    int64
}

func (s *watchedStream) Read(b []byte) (int, error) {
	n, err := s.in.Read(b)
	if s.read += int64(n); s.read > s.retrier.furthest[s.key] {
		s.retrier.furthest[s.key], s.retrier.stalled = s.read, time.Time{}
	}
	return n, markOutage(err)
}
