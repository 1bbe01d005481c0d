// Package halt stops the work of one node, or of the whole cluster, while a quorum still exists.
//
// A node takes the same steps in both cases. For the cluster, the node that received the command coordinates them.
//
// Invariants:
//   - No node begins a step before all responsive nodes have finished the previous one.
//   - Nothing is written to the cluster state, so the next start needs no command.
//
// Locks: none.
//
// Failures: a shutdown cannot be cancelled. The coordinator continues without a node that stops answering, and a node
// that loses its coordinator finishes alone. Without a quorum, replicas are killed.
package halt

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// pollEvery is the pause between two checks of a step's progress.
	pollEvery = 100 * time.Millisecond
	// silenceLimit is how long the coordinator and a node wait for each other.
	silenceLimit = 30 * time.Second
	// sessionLimit is how long a step continues without a session with the shared file system. It exceeds an election.
	sessionLimit = 10 * time.Second
	// flushLimit bounds the last flush of a node that keeps its session.
	flushLimit = 5 * time.Minute
)

// methodStep starts a step unless it has begun: step -> progress.
const methodStep = "node.halt"

// step is part of the protocol.
type step uint8

const (
	refuse step = iota
	stopJobs
	stopReplicas
	flush
	exit
)

type progress struct {
	Done    bool   `cbor:"1,keyasint,omitempty"`
	Failure string `cbor:"2,keyasint,omitempty"`
}

// Config holds the dependencies of a Halter.
type Config struct {
	Self    ids.Node
	Log     *slog.Logger
	RPC     *rpc.Endpoint
	State   *stateclient.Client
	Catalog *catalog.Catalog
	Alive   func(ids.Node) bool
	Exit    func() // ends the daemon

	Manager    *agent.Manager       // nil on a node without jobs, which needs none of the following
	Session    func() clock.Instant // the end of the session with the shared file system
	Flush      func(context.Context) error
	Disconnect func(ids.Job) // resets the connections to a replica
}

// Halter is one node's part in a shutdown.
type Halter struct {
	cfg    Config
	orphan *time.Timer // fires when the coordinator has been silent
	halted atomic.Bool
	steps  [exit + 1]struct {
		once   sync.Once
		result atomic.Pointer[progress]
	}
}

// New creates the Halter and registers its handler.
func New(cfg Config) *Halter {
	h := &Halter{cfg: cfg}
	h.orphan = time.AfterFunc(silenceLimit, func() { h.runThrough(exit) })
	h.orphan.Stop()
	cfg.RPC.Handle(methodStep, h.serveStep)
	return h
}

// Halted reports whether a shutdown of the cluster has ended this daemon.
func (h *Halter) Halted() bool { return h.halted.Load() }

// StopNode gives this node's replicas their grace period. The caller then ends the daemon.
func (h *Halter) StopNode() {
	if h.cfg.Manager != nil && h.cfg.Manager.HasReplicas() {
		h.runThrough(flush)
	}
}

func (h *Halter) serveStep(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var s step
	if err := wire.Unmarshal(req, &s); err != nil {
		return nil, nil, err
	}
	if s > exit {
		return nil, nil, errs.E(errs.NotSupported, "", "", "unknown shutdown step %d", s)
	}
	h.orphan.Reset(silenceLimit)
	if h.steps[s].result.CompareAndSwap(nil, &progress{Done: s == exit}) { // nobody could ask after the exit
		go h.runThrough(s)
	}
	return h.steps[s].result.Load(), nil, nil
}

// runThrough returns when all steps up to last have been taken, each once.
func (h *Halter) runThrough(last step) {
	for s := refuse; s <= last; s++ {
		h.steps[s].once.Do(func() {
			result := &progress{Done: true}
			if err := h.take(s); err != nil {
				result.Failure = errs.Line(err)
				h.cfg.Log.Warn("the shutdown is not clean", "err", err)
			}
			h.steps[s].result.Store(result)
		})
	}
}

func (h *Halter) take(s step) error {
	const why = "the daemon was stopped"
	m := h.cfg.Manager
	switch {
	case s == exit:
		h.cfg.Log.Info("stopping with the whole cluster")
		h.halted.Store(true)
		h.cfg.Exit()
	case m == nil:
	case s == refuse:
		m.RefuseJobs()
	case s == stopJobs:
		m.StopJobs(why)
	case s == stopReplicas:
		ctx, cancel := h.whileConnected()
		defer cancel(nil)
		m.StopReplicas(ctx, why, func(job *jobstate.Job) time.Duration {
			grace := h.grace(job)
			time.AfterFunc(grace/2, func() { h.cfg.Disconnect(job.ID) }) // PostgreSQL, for one, waits for its idle clients
			return grace
		})
		return errs.Wrap(context.Cause(ctx), "stop the replicas", "")
	case s == flush:
		ctx, cancel := h.whileConnected()
		defer cancel(nil)
		limited, stop := context.WithTimeout(ctx, flushLimit)
		defer stop()
		if err := h.cfg.Flush(limited); err != nil {
			return errs.Wrap(cmp.Or(context.Cause(ctx), err), "flush", "")
		}
	}
	return nil
}

// whileConnected returns a context that ends when waiting has become useless: without a session, replicas are frozen.
func (h *Halter) whileConnected() (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(context.Background())
	go func() {
		for last := clock.Now(); clock.Sleep(ctx, pollEvery); {
			if last = max(last, h.cfg.Session()); clock.Now() > last.Add(sessionLimit) {
				cancel(errs.E(errs.NoQuorum, "", "", "the shared file system has been unavailable for %v", sessionLimit))
			}
		}
	}()
	return ctx, cancel
}

// grace returns a replica's grace period. One whose service is gone has none.
func (h *Halter) grace(job *jobstate.Job) time.Duration {
	s, err := servicestate.Get(h.cfg.State.View(), job.Local.Replica.Service)
	if err != nil {
		return 0
	}
	for _, r := range s.Replicas {
		if r.Job == job.ID {
			return cmp.Or(s.VersionOf(&r), &s.Current).Grace
		}
	}
	return s.Current.Grace
}
