package alert

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// roundEvery is how often the leader looks for events to send.
	roundEvery = 2 * time.Second
	// firstRetry is the pause after a failed delivery. It doubles up to longestRetry.
	firstRetry   = 2 * time.Second
	longestRetry = 5 * time.Minute
	// confirmLimit bounds the check that this node still has a majority.
	confirmLimit = 5 * time.Second
)

// Run delivers until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { s.watchQuorum(ctx) })
	known := deliveries{} // outlives a term, so that a leader that is elected again repeats nothing
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "alerts", Begin: func(*sync.WaitGroup) leader.Round {
		return func(ctx context.Context) (leader.Pace, error) {
			all, err := store.List(s.cfg.State.View())
			return leader.Pace{Rest: roundEvery}, errors.Join(err, known.each(all, func(a *alert, d *delivery) error { return s.deliver(ctx, a, d) }))
		}
	}})
	wg.Wait()
	return nil
}

// delivery is a node's memory of one alert.
type delivery struct {
	seq    uint64 // of the last event that it has delivered
	pauses backoff.Backoff
	retry  time.Time
}

func newDelivery(seq uint64) *delivery {
	return &delivery{seq: seq, pauses: backoff.New(firstRetry, longestRetry)}
}

func (d *delivery) due() bool { return !time.Now().Before(d.retry) }

func (d *delivery) failed() { d.retry = time.Now().Add(d.pauses.Next()) }

// deliveries is keyed by the sealed target, so an alert that is added again starts afresh.
type deliveries map[string]*delivery

// each calls f for all alerts at once, and forgets those that were removed.
func (ds *deliveries) each(all []alert, f func(*alert, *delivery) error) error {
	var wg sync.WaitGroup
	next, failures := deliveries{}, make([]error, len(all))
	for i := range all {
		key := string(all[i].Value.Sealed)
		d := cmp.Or((*ds)[key], newDelivery(0))
		next[key] = d
		wg.Go(func() { failures[i] = f(&all[i], d) })
	}
	wg.Wait()
	*ds = next
	return errors.Join(failures...)
}

// deliver sends what one alert has not had yet, and stores the outcome.
func (s *Service) deliver(ctx context.Context, a *alert, d *delivery) error {
	ring, err := s.cfg.History.Read(events.Health)
	if err != nil {
		return err
	}
	r, was := &a.Value, a.Value
	if from := max(r.Seq, d.seq); from < ring.Seq && d.due() {
		if err := s.confirm(ctx, a); err != nil {
			return err
		}
		if err := s.send(ctx, a, ring.After(from)); err != nil {
			d.failed()
			r.Problem = state.Cut(errs.Line(err), state.MaxText)
		} else {
			*d = *newDelivery(ring.Seq)
		}
	}
	if d.seq > r.Seq {
		r.Seq, r.Sent, r.Problem = d.seq, s.cfg.Clock.Wall().Unix(), ""
	}
	if r.Seq != was.Seq || r.Problem != was.Problem {
		err = store.Put(ctx, s.cfg.State.Do, "", a)
	}
	if r.Problem != "" || err != nil { // all users can see this text
		return errs.E(errs.Unavailable, "", "", "a delivery is incomplete; unum alert list shows why")
	}
	return nil
}

// confirm fails unless this node leads and the alert is current. A new leader's replica may lack its predecessor's last delivery.
func (s *Service) confirm(ctx context.Context, a *alert) error {
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	if err := s.cfg.State.Sync(ctx); err != nil {
		return err
	}
	if o, _ := s.cfg.State.View().Object(state.AlertObject, a.Name); o.Mod != a.Mod || !s.cfg.State.Group().IsLeader() {
		return errs.E(errs.Stale, "", "", "an alert or the leader has changed")
	}
	return nil
}
