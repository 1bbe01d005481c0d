// Package power suspends compute-only nodes and wakes them. The rules are in sched/power.
//
// The controller runs at the leader of the cluster state and changes the nodes' records. Each node follows its own
// record: it moves its jobs away, gives back what it holds, suspends, and reports when it is back.
//
// Invariants:
//   - Every change of a record is a compare-and-swap, so a cancelled drain cannot end in a suspend.
//   - Only a node's own setting suspend-command suspends it. There is no default, and no command travels between nodes.
//   - No job is killed: a job that does not move ends the drain.
//   - An administrator's drain is a separate mark, which this package never changes.
//
// Failures: without a quorum no node suspends or wakes. A new leader starts all waits again.
package power

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/sched/policy"
	rules "github.com/unum-os/unum/internal/sched/power"
)

// Machine holds a node's settings.
type Machine struct {
	SuspendCommand string // empty: it never sleeps
	Wake           string // how it is woken: "lan", "command" or a MAC address
	WakeCommand    string // how it wakes others
}

// Cluster is the node's cached view of the cluster state.
type Cluster interface {
	dispatch.Cluster
	ByName(string) (ids.Node, error)
	// DrainedNodes lists the nodes that an administrator or a shutdown has drained.
	DrainedNodes() []ids.Node
	Power(ids.Node) rules.Summary
}

// Peers tells how other nodes are.
type Peers interface {
	Alive(ids.Node) bool
	Load(ids.Node) (policy.Load, bool)
}

// Callers acts for the caller of the control API.
type Callers interface {
	RequireAdmin(ctx context.Context, what string) error
	Do(context.Context, state.Command) (*state.Result, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Machine
	Self    ids.Node
	Log     *slog.Logger
	Clock   clock.Clock
	RPC     *rpc.Endpoint
	State   *stateclient.Client
	Cluster Cluster
	Peers   Peers
	Callers Callers
	Manager *agent.Manager
	Home    *home.Home
	Drainer *dispatch.Drainer
	Queue   *queueserver.Server
	Files   *client.Tree
	Remote  *sitefs.Service

	// Voters lists the nodes that vote in any group.
	Voters func() []ids.Node
	// Borrowers is hostfs.Server.Borrowers.
	Borrowers func() []ids.Node
	// Secure makes this node's writes durable.
	Secure func(ctx context.Context, since clock.Instant) error
}

// Service is one node's part of power management.
type Service struct {
	api.UnimplementedPowerServer
	cfg Config
}

// Methods of the endpoint.
const (
	methodObstacle = "power.obstacle" // nothing -> why the node cannot sleep, or ""
	methodSignal   = "power.signal"   // signalRequest -> nothing
	methodSees     = "power.sees"     // nothing -> whether the node would give jobs to the caller
)

const (
	// roundEvery is the pause between two rounds of the controller.
	roundEvery = time.Second
	// pollEvery is how often the cached records are looked at.
	pollEvery = 250 * time.Millisecond
	// callLimit bounds a question to another node, and a change of the cluster state.
	callLimit = 10 * time.Second
)

// New creates the Service and registers its handlers for other nodes.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	cfg.RPC.Handle(methodObstacle, func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		return s.obstacle(ctx), nil, nil
	})
	cfg.RPC.Handle(methodSees, func(_ context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
		return s.sees(from), nil, nil
	})
	cfg.RPC.Handle(methodSignal, s.serveSignal)
	return s
}

// Run follows this node's record, and runs the controller while this node leads the cluster state.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	if self := s.cfg.Cluster.Known()[s.cfg.Self]; !self.Keeps() {
		wg.Go(func() { s.follow(ctx) })
	}
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "power saving", Begin: s.beginTerm})
	wg.Wait()
	return nil
}

// sees reports whether a node is alive and its load is known here.
func (s *Service) sees(n ids.Node) bool {
	l, ok := s.cfg.Peers.Load(n)
	return ok && !l.Stale() && s.cfg.Peers.Alive(n)
}

// Collectors returns the metrics.
func (s *Service) Collectors() []prometheus.Collector {
	return []prometheus.Collector{metric.Gauges("unum_power_nodes", "Compute-only nodes by their power state.", "state", func(yield func(string, float64)) {
		count := map[rules.Phase]float64{rules.Awake: 0, rules.Draining: 0, rules.Asleep: 0, rules.Waking: 0}
		for _, m := range s.cfg.Cluster.Members() {
			if m.ComputeOnly() {
				count[s.cfg.Cluster.Power(m.ID).Phase]++
			}
		}
		for phase, n := range count {
			yield(phase.String(), n)
		}
	})}
}
