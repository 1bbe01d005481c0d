package tx

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// callLimit is how long a volume may give no answer. It outlasts an election and a takeover.
	callLimit = 30 * time.Second
	// waitLimit bounds Begin and Commit, which may wait for the commits of others.
	waitLimit = 30 * time.Minute
	// retryFirst and retryMost bound the pauses between attempts.
	retryFirst, retryMost = time.Millisecond, 200 * time.Millisecond
)

// Blocks is the cluster's block store.
type Blocks interface {
	Put(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error)
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
}

// Peers is the node's RPC endpoint.
type Peers interface {
	server.Peers
	HandleStream(service string, h func(ctx context.Context, from ids.Node, c net.Conn))
	Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error)
}

// Replicas knows where the volumes are. This node may have no replica, not even of the root volume.
type Replicas interface {
	// Holds reports whether this node has a usable replica.
	Holds(ids.Volume) bool
	// Holders lists the nodes that have a replica, best first.
	Holders(ids.Volume) []ids.Node
	// Leader returns 0 if no leader is known.
	Leader(context.Context, ids.Volume) ids.Node
	// ForgetLeader reports that a node has not answered as the leader.
	ForgetLeader(ids.Volume, ids.Node)
}

// Config is what New needs.
type Config struct {
	Cluster  string // tells transaction IDs from those of other clusters
	Self     ids.Node
	Peers    Peers
	Replicas Replicas
	Host     *multiraft.Host
	Blocks   Blocks
	// Volumes lists all volumes, after a read barrier.
	Volumes func(context.Context) ([]ids.Volume, error)
	Deleted func(ids.Volume) bool
	// Quota returns a volume's limits.
	Quota func(ids.Volume) quota.Limits
	// RequireSpace fails unless the disks have space for that many more bytes.
	RequireSpace func(ctx context.Context, v ids.Volume, bytes uint64) error
	// Needs reports whether this node still needs the blocks of a closed transaction that has called Keep.
	Needs func(id string) bool
	// Removed reports whether a node is known to have left the cluster.
	Removed func(ids.Node) bool
	// Patience returns how long transactions wait for an outage to pass. Nil: 0.
	Patience func() time.Duration
	Log      *slog.Logger
}

// Manager is a storage node's transaction coordinator.
type Manager struct {
	cfg    Config
	open   sync.Map // meta.TxID to *Tx
	tokens sync.Map // of the pins that it has on other nodes
	holder holder
	timing timing

	wake    notify.Signal
	mu      sync.Mutex
	changed map[ids.Volume]bool // since Run has last looked at them

	commits  *prometheus.CounterVec
	duration prometheus.Histogram
	resolved atomic.Uint64
}

// New returns a manager and registers its handlers.
func New(cfg Config) *Manager {
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	m := &Manager{cfg: cfg, timing: timing{resolveEvery, preparedSilence, preparedStall, openSilence, pinWait},
		wake: notify.NewSignal(), changed: map[ids.Volume]bool{},
		duration: metric.Durations("unum_tx_commit_seconds", "Duration of the commits that this node coordinated."),
		commits:  prometheus.NewCounterVec(prometheus.CounterOpts{Name: "unum_tx_commits_total", Help: "Commits that this node coordinated, by outcome."}, []string{"outcome"})}
	for _, outcome := range []string{"committed", "conflict", "failed", "unknown"} {
		m.commits.WithLabelValues(outcome)
	}
	cfg.Peers.Handle(MethodRunning, m.serveRunning)
	cfg.Peers.Handle(methodApplied, m.serveApplied)
	cfg.Peers.Handle(methodUnused, m.serveUnused)
	m.holder.m, m.holder.loans = m, map[loanKey]*loan{}
	cfg.Peers.Handle(methodPin, m.holder.servePin)
	cfg.Peers.Handle(methodUnpin, m.holder.serveUnpin)
	cfg.Peers.HandleStream(streamRead, m.holder.serveRead)
	return m
}

// Collectors returns the manager's metrics.
func (m *Manager) Collectors() []prometheus.Collector {
	return []prometheus.Collector{m.commits, m.duration,
		metric.Counter("unum_tx_resolved_total", "Abandoned transactions that this node finished as a volume's leader.", &m.resolved),
		metric.Gauge("unum_tx_open", "Open transactions on this node.", func() (n float64) {
			for range m.open.Range {
				n++
			}
			return n
		})}
}

// Interrupt fails this node's open transactions.
func (m *Manager) Interrupt(why string) {
	for _, t := range m.open.Range {
		t.(*Tx).end(errs.E(errs.Interrupted, "", "", "%s", why))
	}
}

func view(r pebble.Reader, v ids.Volume) meta.View {
	return meta.NewView(r, multiraft.NewSpace(v.Group()))
}

// local returns the changing state of a local replica. A volume without one looks empty.
func (m *Manager) local(v ids.Volume) meta.View { return view(m.cfg.Host.State(), v) }

func transient(err error) bool {
	return errs.Transient(err) || errs.Has(err, errs.Interrupted) || errs.Has(err, errs.Busy)
}

// errNoAnswer ends one attempt. It is transient, so that nested retries wait for the patience too.
var errNoAnswer = errs.E(errs.Timeout, "", "", "a volume has not answered for %v", callLimit).WithRemedy("unum status")

// retry repeats f after transient errors, for callLimit or the patience since the last answer of class Busy.
func (m *Manager) retry(ctx context.Context, f func(context.Context) error) error {
	for delay, answered := backoff.New(retryFirst, retryMost), clock.Awake(); ctx.Err() == nil; delay.Wait(ctx) {
		attempt, cancel := context.WithTimeoutCause(ctx, callLimit, errNoAnswer)
		err := f(attempt)
		if cancel(); errs.Has(err, errs.Busy) {
			answered = clock.Awake()
		}
		if err == nil || ctx.Err() == nil && (!transient(err) || clock.Awake().Sub(answered) >= max(callLimit, m.cfg.Patience())) {
			return err
		}
	}
	return context.Cause(ctx)
}

// outcome returns what the root volume has decided by now.
func (m *Manager) outcome(ctx context.Context, id meta.TxID) (o meta.TxOutcome, _ error) {
	err := m.read(ctx, 0, func(root meta.View) (err error) { o, err = root.TxOutcome(id); return err })
	return o, err
}

func unlessDeleted(err error) error {
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}

// call sends an idempotent request to a volume's leader. Class NotFound means that the volume was deleted.
func (m *Manager) call(ctx context.Context, v ids.Volume, method string, req, resp any) error {
	return m.retry(ctx, func(ctx context.Context) error {
		if m.cfg.Deleted(v) {
			return errDeleted(v)
		}
		leader := m.cfg.Replicas.Leader(ctx, v)
		if leader == 0 {
			return errs.E(errs.NoQuorum, "", "", "volume %d has no leader", v).WithRemedy("unum status")
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() { // a leader that is cut off never answers
			for clock.Sleep(ctx, retryMost) {
				if m.cfg.Replicas.Leader(ctx, v) != leader {
					cancel()
				}
			}
		}()
		_, err := m.cfg.Peers.Call(ctx, leader, method, req, nil, resp)
		if transient(err) && !errs.Has(err, errs.Busy) {
			m.cfg.Replicas.ForgetLeader(v, leader)
		}
		if err != nil && ctx.Err() != nil {
			return errs.E(errs.Unavailable, "", "", "the leader of volume %d has not answered", v).WithRemedy("unum status")
		}
		return err
	})
}

func caller(v ids.Volume) server.Caller { return server.Caller{Group: v.Group()} }

func (m *Manager) step(ctx context.Context, v ids.Volume, c meta.TxCommand) (r server.TxReply, err error) {
	method := server.MethodTxStep
	if c.Step == meta.TxPrepare {
		method = server.MethodTxPrepare
	}
	if err = m.call(ctx, v, method, server.TxRequest{Caller: caller(v), Tx: c}, &r); r.Yield {
		return r, errYield
	}
	return r, err
}

// each calls f for all items concurrently, and returns the first item's error.
func each[T any](items []T, f func(T) error) error {
	failed := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { failed[i] = f(item) })
	}
	wg.Wait()
	return cmp.Or(failed...)
}
