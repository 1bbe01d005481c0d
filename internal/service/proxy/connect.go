package proxy

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const (
	// replicaWait is how long a connection waits for a replica that listens. It covers the restart of a single instance
	// on another node.
	replicaWait = 30 * time.Second
	// healthyWait is how long a connection waits for a replica that is slow to answer, before it takes an unhealthy one.
	healthyWait = time.Second
	// attemptLimit bounds the attempt to connect to one replica.
	attemptLimit = 3 * time.Second
	// hedgeAfter is the time after which the next replica is tried as well. A waiting connection looks for one as often.
	hedgeAfter = 100 * time.Millisecond
	// retryAfter is the pause between the attempts of all connections on a target that fails.
	retryAfter = 50 * time.Millisecond
	// avoidFor is how long a target that failed, was slow or was unhealthy is tried only after the others.
	avoidFor = time.Second
	// localBonus is how many more connections a local replica gets than one on another node, which costs a hop.
	localBonus = 4
)

// A target is a replica, with what one port knows about it.
type target struct {
	endpoints.Instance
	port   uint16                    // of the replica
	legs   atomic.Int64              // including attempts
	failed atomic.Pointer[time.Time] // the last failure, or retry after one; nil after a success
	slow   atomic.Pointer[time.Time] // when an attempt last had to be hedged, or found the replica unhealthy
	gone   atomic.Bool               // it is no longer among the port's targets
}

func within(d time.Duration, t *time.Time) bool { return t != nil && time.Since(*t) < d }

// pick returns the best target besides those that are being tried or are ruled out, or nil.
func (pt *port) pick(trying, out []*target) (best *target) {
	p, targets := pt.proxy, pt.routes.Load().targets
	var least int64
	first := rand.IntN(max(len(targets), 1))
	for i := range targets {
		t := targets[(first+i)%len(targets)]
		failed := t.failed.Load()
		if within(retryAfter, failed) || slices.Contains(trying, t) || slices.Contains(out, t) {
			continue
		}
		cost := t.legs.Load()
		if t.Node != p.self {
			cost += localBonus
		}
		if within(avoidFor, failed) || within(avoidFor, t.slow.Load()) || failed != nil && p.cfg.Down(t.Node) ||
			slices.ContainsFunc(trying, func(other *target) bool { return other.Node == t.Node }) {
			cost += maxConnections
		}
		if best == nil || cost < least {
			best, least = t, cost
		}
	}
	if best != nil && best.failed.Load() != nil {
		best.failed.Store(new(time.Now()))
	}
	return best
}

// A leg is a connection to a target. Its end is nil if the attempt failed.
type leg struct {
	end
	target   *target
	ruledOut error // unhealthy, or for a peer notListening: a prompt answer, not a fault
}

func (l leg) release(clean bool) {
	l.end.release(clean)
	l.target.legs.Add(-1)
}

// hangUp closes a leg on which nothing is under way, so that the replica sees an ordinary end.
func (l leg) hangUp() {
	l.SetDeadline(time.Now().Add(attemptLimit))
	l.release(l.CloseWrite() == nil)
}

var errLeaving = errors.New("the daemon is restarting")

// maxAttempts bounds the concurrent attempts of one connection.
const maxAttempts = 3

// connect returns a leg to the replica that accepts first, or declined if none does in time. It takes an unhealthy
// replica if no healthy one accepts, because the health check itself may be broken. A peer gets notListening if no
// replica listens.
func (pt *port) connect(ctx context.Context, client netip.Addr, abandoned func() bool) (leg, error) {
	var trying, out []*target
	req := request{Call: jobnet.Call{Client: client, Peer: pt.via.Peer != 0}}
	req.anyHealth = len(pt.routes.Load().targets) == 1
	results := make(chan leg, maxAttempts)
	defer func() {
		for range trying {
			pt.proxy.wg.Go(func() {
				if l := <-results; l.end != nil {
					l.hangUp()
				}
			})
		}
	}()
	tryNext := func() {
		if len(trying) == maxAttempts {
			return
		}
		if t := pt.pick(trying, out); t != nil {
			trying = append(trying, t)
			t.legs.Add(1)
			go func(req request) { results <- pt.attempt(ctx, t, req) }(req)
		}
	}
	hedge := time.NewTimer(hedgeAfter)
	defer hedge.Stop()
	for began := time.Now(); pt.proxy.mayWait(began) && !pt.routes.Load().service.Stopped; hedge.Reset(hedgeAfter) {
		if pt.proxy.leaving.Err() != nil {
			return leg{}, errLeaving
		}
		if time.Since(began) >= pt.proxy.wait && abandoned() { // such requests would pile up during a long outage
			break
		}
		allOut := len(out) > 0 && !slices.ContainsFunc(pt.routes.Load().targets, func(t *target) bool { return !slices.Contains(out, t) })
		if req.anyHealth && allOut {
			return leg{}, notListening
		}
		tryNext()
		if !req.anyHealth && len(out) > 0 && (allOut || time.Since(began) > healthyWait) {
			req.anyHealth, out = true, nil
			tryNext()
		}
		select {
		case l := <-results:
			trying = slices.DeleteFunc(trying, func(t *target) bool { return t == l.target })
			if l.end != nil {
				return l, nil
			} else if l.ruledOut == notListening || l.ruledOut == unhealthy && !req.anyHealth {
				out = append(out, l.target)
			}
		case now := <-hedge.C:
			for _, t := range trying {
				t.slow.Store(&now)
			}
		case <-ctx.Done():
			return leg{}, ctx.Err()
		}
	}
	return leg{}, declined
}

func (pt *port) attempt(ctx context.Context, t *target, req request) leg {
	ctx, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	p := pt.proxy
	var e end
	var err error
	if req.job, req.Port = t.Job, t.port; t.Node == p.self {
		e, err = p.dialLocal(ctx, req)
	} else {
		e, err = p.dialRemote(ctx, t.Node, req)
	}
	if err == unhealthy || req.Peer && err == notListening {
		if err == unhealthy {
			t.slow.Store(new(time.Now()))
		}
		t.failed.Store(nil)
		t.legs.Add(-1)
		return leg{target: t, ruledOut: err}
	} else if err != nil {
		p.cfg.Log.Debug("a replica did not accept a connection", "service", pt.service, "job", t.Job, "err", err)
		t.failed.Store(new(time.Now()))
		t.legs.Add(-1)
		return leg{target: t}
	}
	t.failed.Store(nil)
	return leg{end: e, target: t}
}
