// Package queueserver is the daemon's side of the batch queue. It serves the Queue service of the control API, extends
// the Jobs service to jobs that have no record yet or no longer have one, and runs the scheduler while this node leads
// the cluster state. The leader also has the mail about jobs sent.
//
// The cluster state holds the whole queue (package queuestate), so this package keeps nothing that a new leader would
// need. Package queue makes every decision, and dispatch.Runner carries it out on the chosen node.
//
// Invariants:
//   - A submission is proposed only after its script, and everything else that this node has written, is durable.
//   - Each decision and each promise names the epoch that it was made for, so two leaders never both apply one.
//
// Locks: Server.deciding is held for a scheduler round or a promise, including its proposal.
//
// Failures: without a quorum nothing is submitted, started or changed, and lists show the local replica as it is.
package queueserver

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/sched/queue"
)

// Config holds the dependencies of a Server.
type Config struct {
	Self      ids.Node
	Log       *slog.Logger
	Clock     clock.Clock
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Cluster   dispatch.Cluster
	Scheduler *dispatch.Scheduler
	Registry  *dispatch.Registry
	Home      *home.Home
	Files     *checkpoint.Store // for the stored scripts

	Resolve func(name string) (ids.Node, error)
	Name    func(ids.Node) string // no two nodes have the same
	// Down reports whether a node is known to be dead.
	Down func(ids.Node) bool
	// People returns this node's translation of user IDs.
	People func() idmap.Map
	// RequireAdmin refuses a caller of the control API who is not an administrator.
	RequireAdmin func(ctx context.Context, what string) error
	// DoAsCaller applies a command in the name of the caller of the control API.
	DoAsCaller func(context.Context, state.Command) (*state.Result, error)
	// MailCommand is a program and its arguments, which sends the message on its standard input. It may be empty.
	MailCommand []string
	// Notify sends a user a notice, once for each key. Class Invalid: another attempt would fail too.
	Notify func(ctx context.Context, uid uint32, key, text string) error
	// MayShow refuses a job's output to a caller of the control API, given a function for its working directory. It may be nil.
	MayShow func(ctx context.Context, cwd func() (string, error)) error
	// CheckSecrets refuses names of secrets that a user does not have.
	CheckSecrets func(v state.View, owner uint32, names []string) error
	// Secure makes this node's writes to the shared file system durable.
	Secure func(ctx context.Context, since clock.Instant) error
}

// Server implements api.QueueServer.
type Server struct {
	api.UnimplementedQueueServer
	cfg   Config
	queue stateclient.QueueReader

	sleepers Sleepers                         // may be nil
	sites    Sites                            // likewise
	overflow atomic.Pointer[[]queue.Overflow] // of the last round

	deciding chan struct{} // semaphore of one; guards rounds
	rounds   reader
}

// New creates the Server and registers its handlers for other nodes.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, deciding: make(chan struct{}, 1)}
	cfg.RPC.Handle(methodPromise, s.servePromise)
	cfg.RPC.Handle(methodMove, s.serveMove)
	cfg.RPC.Handle(methodMail, s.serveMail)
	return s
}

// Register adds the services Queue and Jobs to the control API.
func (s *Server) Register(a *api.Server) {
	api.RegisterQueueServer(a, s)
	api.RegisterJobsServer(a, &jobs{JobsServer: s.cfg.Home.API(), s: s})
}

// syncLimit bounds the read barrier before a query. After it, the local replica is used as it is.
const syncLimit = 2 * time.Second

// sync brings the local replica up to date if that is possible, so that a query sees every acknowledged submission.
func (s *Server) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	return s.cfg.State.Sync(ctx)
}

func (s *Server) now() int64 { return s.cfg.Clock.Wall().UnixNano() }

// host returns the name by which users and jobs address a node.
func (s *Server) host(n ids.Node) string { return s.cfg.Name(n) }

// awaitPause is the least time between two checks of await, because a busy cluster state changes all the time.
const awaitPause = 10 * time.Millisecond

// await calls check after each change of the local replica, until it reports true or fails.
func (s *Server) await(ctx context.Context, check func() (bool, error)) error {
	for {
		changed := s.cfg.State.Changed()
		if done, err := check(); done || err != nil {
			return err
		}
		clock.Sleep(ctx, awaitPause)
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
