package certs

import (
	"context"
	"crypto/tls"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// maxOrders bounds the concurrent orders.
	maxOrders = 4
	// orderLimit bounds one order.
	orderLimit = 3 * time.Minute
	// lookEvery is the longest pause of the leader's loop, whose deadlines are times of day.
	lookEvery = time.Minute
	// maxProblem bounds the bytes of the reason for a failure.
	maxProblem = 1000
	// maxKept is the number of records above which those of unused names go before they expire.
	maxKept = state.MaxObjects / 2
)

// lead returns the leader's round, which starts the orders that are due.
func (s *Service) lead(workers *sync.WaitGroup) leader.Round {
	var running sync.Map // by host
	slots, quota := make(chan struct{}, maxOrders), quota{}
	return func(ctx context.Context) (leader.Pace, error) {
		pace, snap := leader.Pace{Rest: readPause, Wait: lookEvery}, s.current.Load()
		if len(snap.records) == len(snap.imported) {
			return pace, nil
		}
		failed := leader.Pace{Rest: shortestRetry}
		now, err := s.cfg.Now(ctx)
		if err == nil {
			err = s.prune(ctx, snap, now)
		}
		if err != nil {
			return failed, err
		}
		var problem error
		for _, host := range snap.byUrgency() {
			if _, busy := running.Load(host); busy || !snap.managed(host, now) || len(slots) == maxOrders {
				continue
			}
			if wait := snap.nextOrder(host, now).Sub(now); wait > 0 {
				pace.Wait = min(pace.Wait, wait)
				continue
			}
			if !quota.take(snap, host, now) {
				continue
			}
			account, err := s.begin(ctx, host, now)
			if errs.Has(err, errs.Stale) || errs.Has(err, errs.NoSpace) { // these concern only this name
				problem = err
				continue
			} else if err != nil {
				return failed, err
			}
			slots <- struct{}{}
			running.Store(host, true)
			workers.Go(func() {
				s.order(ctx, account, host, now)
				running.Delete(host)
				<-slots
				s.changed.Notify()
			})
		}
		if problem != nil {
			return failed, problem
		}
		return pace, nil
	}
}

// begin records an attempt, and returns the account for it.
func (s *Service) begin(ctx context.Context, host string, now time.Time) (account *Record, _ error) {
	snap, err := s.sync(ctx)
	if err != nil {
		return nil, err
	} else if !snap.due(host, now) {
		return nil, errs.Stale.Err()
	}
	r := snap.record(host)
	if r.Order.Account != snap.account.mod {
		r.Order.Account, r.Order.Attempts = snap.account.mod, 0
	}
	r.Order.Attempts++
	r.Order.Running, r.Order.Retry = true, now.Add(r.pause()).Unix()
	_, err = s.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: r.object()}))
	return snap.account, err
}

// order makes one attempt and records its result. If that fails, the time that begin has recorded stands.
func (s *Service) order(ctx context.Context, account *Record, host string, now time.Time) {
	began := time.Now()
	s.publish(ctx) // any node may get the challenge
	limited, cancel := context.WithTimeout(ctx, orderLimit)
	defer cancel()
	c, failure := obtain(limited, account, host)
	for ctx.Err() == nil {
		err := s.finish(ctx, account, host, c, failure, now.Add(time.Since(began)))
		if errs.Has(err, errs.Stale) {
			continue
		} else if err != nil {
			s.cfg.Log.Warn("cannot record the result of an order", "host", host, "err", err)
		}
		return
	}
}

func (s *Service) finish(ctx context.Context, account *Record, host string, c *tls.Certificate, failure error, now time.Time) error {
	snap, err := s.sync(ctx)
	if err != nil {
		return err
	}
	r := snap.record(host)
	if c != nil {
		if err := r.setKey(s.cfg.Key, c.PrivateKey); err != nil {
			return err
		}
		r.Chain, r.Directory, r.cert = c.Certificate, account.Directory, c
	}
	r.conclude(failure, now)
	if _, err := s.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: r.object()})); err != nil {
		return err
	}
	e := events.Event{Kind: events.CertificateFailed, Subject: "host " + host, Text: "the order of a certificate for " + host + " has failed"}
	if c != nil {
		s.issued.Add(1)
		e.Kind, e.Text = events.CertificateIssued, host+" has a new certificate, valid until "+c.Leaf.NotAfter.UTC().Format(time.DateOnly)
	} else {
		s.failed.Add(1)
		e.Private = e.Text + ": " + r.Order.Problem
	}
	if service := snap.hosts[host]; service != nil {
		e.Owner = service.Owner
	}
	s.cfg.Events.Record(e)
	_, err = s.sync(ctx)
	return err
}

// conclude ends an attempt. Without a failure, r has the new certificate.
func (r *Record) conclude(failure error, now time.Time) {
	if failure == nil && now.Before(renewAt(r.cert.Leaf)) {
		r.Order = Order{}
		return
	}
	r.Order.Problem = "the new certificate is already due for renewal; check the nodes' clocks"
	if failure != nil {
		r.Order.Problem = api.Text(state.Cut(errs.Line(failure), maxProblem))
	}
	asked, _ := acme.RateLimit(failure)
	r.Order.Running, r.Order.Retry = false, now.Add(max(r.pause(), min(asked, longestRetry))).Unix()
}

// prune deletes the records of names that no service has. They stay while they could save an order.
func (s *Service) prune(ctx context.Context, snap *snapshot, now time.Time) error {
	for name, r := range snap.records {
		useful := r.cert != nil && now.Before(r.cert.Leaf.NotAfter) || now.Before(time.Unix(r.Order.Retry, 0).Add(longestRetry))
		if strings.Contains(name, "/") || snap.hosts[name] != nil || useful && len(snap.records) <= maxKept {
			continue
		}
		if _, err := s.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: r.object(), Delete: true})); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	return nil
}
