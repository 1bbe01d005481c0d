// Package probe checks the health of the replicas that run on this node.
//
// A replica is unhealthy until its first check passes, and again after three failures in a row. The results stay in
// memory, so they begin anew with each daemon and each incarnation of a job.
package probe

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const (
	// interval is the pause after a check that passed.
	interval = 2 * time.Second
	// firstPause is the pause after the first failure of an unhealthy replica, which is probably starting. It doubles
	// up to failedPause.
	firstPause  = 20 * time.Millisecond
	failedPause = 500 * time.Millisecond
	// maxFailures is the number of failures in a row that make a replica unhealthy.
	maxFailures = 3
)

// methodStatus asks a node for the health of its replicas: nothing -> map[ids.Job]Health.
const methodStatus = "service.health"

// Health is the result of a replica's checks.
type Health struct {
	Healthy     bool            `cbor:"1,keyasint,omitempty"`
	Since       time.Duration   `cbor:"2,keyasint,omitempty"` // how long it has been healthy or unhealthy
	Why         string          `cbor:"3,keyasint,omitempty"` // it is unhealthy; never a text of the replica's
	Incarnation ids.Incarnation `cbor:"4,keyasint,omitempty"`
	Starting    bool            `cbor:"5,keyasint,omitempty"` // its container has had no verdict yet
	Failing     bool            `cbor:"6,keyasint,omitempty"` // the verdict on its container is negative
}

// A Dialer connects to a port of a job on this node.
type Dialer func(ctx context.Context, job ids.Job, call jobnet.Call) (net.Conn, error)

// Config holds the dependencies of a Prober.
type Config struct {
	RPC      *rpc.Endpoint
	Services *endpoints.Current
	Dial     Dialer
	// Listening is jobnet.Network.Listening for a job on this node.
	Listening func(job ids.Job) (map[uint16]bool, error)
	// Command returns the result of a container's health command. It may be nil.
	Command func(context.Context, ids.Job) (container.Verdict, error)
	Log     *slog.Logger
}

// Prober checks this node's replicas.
type Prober struct {
	cfg Config

	mu       sync.Mutex // also guards the results
	replicas map[endpoints.Instance]*result
}

type result struct {
	stop     context.CancelFunc
	healthy  bool
	since    time.Time
	why      string
	failures int
	starting bool
	failing  bool
}

// New creates a Prober and registers its handler.
func New(cfg Config) *Prober {
	p := &Prober{cfg: cfg, replicas: map[endpoints.Instance]*result{}}
	cfg.RPC.Handle(methodStatus, p.serveStatus)
	return p
}

// Run checks the replicas until ctx ends.
func (p *Prober) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		changed := p.cfg.Services.Changed()
		p.follow(ctx, &wg, p.cfg.Services.Table())
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// follow starts and stops the checks of replicas that have come and gone.
func (p *Prober) follow(ctx context.Context, wg *sync.WaitGroup, t *endpoints.Table) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for in, res := range p.replicas {
		if r := t.ByJob[in.Job]; r == nil || r.Instance != in {
			res.stop()
			delete(p.replicas, in)
		}
	}
	for _, r := range t.ByJob {
		if r.Node == p.cfg.RPC.Self() && p.replicas[r.Instance] == nil {
			ctx, stop := context.WithCancel(ctx)
			res := &result{stop: stop, since: time.Now(), why: "its first health check has not ended"}
			p.replicas[r.Instance] = res
			wg.Go(func() { p.watch(ctx, r.Job, res) })
		}
	}
}

func (p *Prober) watch(ctx context.Context, job ids.Job, res *result) {
	for delays := backoff.New(firstPause, failedPause); ctx.Err() == nil; {
		r := p.cfg.Services.Table().ByJob[job]
		if r == nil { // follow is about to end ctx
			delays.Wait(ctx)
			continue
		}
		err := p.cfg.examine(ctx, r)
		p.mu.Lock()
		changed := ctx.Err() == nil && res.note(err)
		p.mu.Unlock()
		if changed {
			p.cfg.Log.Info("health of a replica changed", "service", r.Service, "job", job, "healthy", err == nil, "err", err)
		}
		switch {
		case err == nil:
			clock.Sleep(ctx, interval)
		case res.healthy:
			clock.Sleep(ctx, failedPause)
		default:
			delays.Wait(ctx)
		}
	}
}

// note counts one check, and reports whether it changed the replica's health.
func (r *result) note(err error) bool {
	r.noteCommand(err)
	was := r.healthy
	if err == nil {
		r.healthy, r.failures, r.why = true, 0, ""
	} else if r.failures++; !was || r.failures >= maxFailures {
		r.healthy, r.why = false, err.Error()
	}
	if r.healthy != was {
		r.since = time.Now()
	}
	return r.healthy != was
}

// Healthy reports whether a replica runs on this node and is healthy.
func (p *Prober) Healthy(in endpoints.Instance) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.replicas[in]
	return r != nil && r.healthy
}

// Status asks a node for the health of its replicas. One that has just started may be missing.
func (p *Prober) Status(ctx context.Context, node ids.Node) (all map[ids.Job]Health, err error) {
	_, err = p.cfg.RPC.Call(ctx, node, methodStatus, nil, nil, &all)
	return all, err
}

func (p *Prober) serveStatus(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[ids.Job]Health{}
	for in, r := range p.replicas {
		all[in.Job] = Health{Healthy: r.healthy, Starting: r.starting, Failing: r.failing, Since: time.Since(r.since), Why: r.why, Incarnation: in.Incarnation}
	}
	return all, nil, nil
}
