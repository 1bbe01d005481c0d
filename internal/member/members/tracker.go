package members

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// TrackerConfig holds the dependencies of a Tracker.
type TrackerConfig struct {
	Self     ids.Node
	Role     state.Role
	Log      *slog.Logger
	Clock    clock.Clock
	File     *datadir.NodeFile
	RPC      *rpc.Endpoint
	Gossip   *gossip.Members // nil on a client node
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Changed  func() // wakes the reconciler; must not block
}

// Tracker knows which members are alive and how loaded they are.
type Tracker struct {
	cfg TrackerConfig

	// Started is when the node started, and Grace how long a member may be unresponsive before it is
	// replaced. Only tests change them.
	Started time.Time
	Grace   time.Duration

	loads       *load.Table
	exchange    *load.Exchange // nil on a client node
	disconnects disconnects
	remote      remoteClients
	heard       atomic.Pointer[[]ids.Node] // the live nodes, according to the last fetched member list
	fetches     atomic.Uint64              // rotates the nodes that Fetch asks
	offset      atomic.Int64               // see ClockOffset
	hurry       notify.Signal
}

// NewTracker creates the Tracker and registers its handlers.
func NewTracker(cfg TrackerConfig) *Tracker {
	tr := &Tracker{cfg: cfg, Started: time.Now(), Grace: defaultGrace, loads: load.NewTable(), hurry: notify.NewSignal()}
	cfg.RPC.OnPeer(tr.disconnects.note)
	if cfg.Gossip != nil {
		cfg.Gossip.OnChange(tr.onMember)
		tr.exchange = load.NewExchange(load.ExchangeConfig{Self: cfg.Self, RPC: cfg.RPC, Table: tr.loads, Log: cfg.Log, Relays: tr.Running,
			Trusted: func(p ids.Node) bool { return !cfg.Catalog.IsWitness(p) },
			Gone:    func(p ids.Node) bool { m, known := cfg.Catalog.Known()[p]; return known && !m.State.Belongs() },
			Leads:   func() bool { g := cfg.Replicas.Host().Group(ids.RecordGroup); return g != nil && g.IsLeader() }})
	} else {
		cfg.RPC.OnPeer(func(ids.Node, bool) { tr.Hurry() })
	}
	if cfg.Role == state.RoleStore {
		cfg.RPC.Handle(MethodMembers, tr.serveMembers)
	}
	return tr
}

// Uptime returns how long this node has been running.
func (tr *Tracker) Uptime() time.Duration { return time.Since(tr.Started) }

// Loads returns the latest loads of the live nodes.
func (tr *Tracker) Loads() *load.Table { return tr.loads }

// Exchange returns what keeps the loads current. A client node has none.
func (tr *Tracker) Exchange() *load.Exchange { return tr.exchange }

// Silence returns how long a dead node has been unresponsive, and whether it has not been heard from since this
// node started.
func (tr *Tracker) Silence(p ids.Node) (ago time.Duration, never bool) {
	if tr.cfg.Gossip != nil && !tr.isClient(p) {
		ago = tr.cfg.Gossip.DeadFor(p)
	} else {
		ago = tr.disconnects.since(p)
	}
	if ago == 0 {
		return tr.Uptime(), true
	}
	return ago, false
}

// disconnects records when the last connection to each node was lost. It serves for client nodes, which gossip
// does not cover.
type disconnects struct {
	mu sync.Mutex
	at map[ids.Node]clock.Instant
}

func (p *disconnects) note(n ids.Node, up bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.at, n)
	if !up {
		if p.at == nil {
			p.at = map[ids.Node]clock.Instant{}
		}
		p.at[n] = clock.Now()
	}
}

func (p *disconnects) since(n ids.Node) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, ok := p.at[n]
	if !ok {
		return 0
	}
	return max(clock.Now().Sub(at), 1)
}

// Alive reports whether a node is believed to be alive. Client nodes do not gossip: they count as alive while
// connected to any node, and judge others by the last member list while they reach any storage node. A node is dead at once
// if another answers at its address.
func (tr *Tracker) Alive(p ids.Node) bool {
	switch {
	case p == tr.cfg.Self:
		return true
	case tr.Displacer(p) != 0:
		return false
	case tr.cfg.Gossip == nil:
		heard := tr.heard.Load()
		return tr.cfg.RPC.Connected(p) ||
			heard != nil && slices.Contains(*heard, p) && slices.ContainsFunc(tr.cfg.Catalog.StorageNodes(), tr.cfg.RPC.Connected)
	case tr.isClient(p):
		return tr.cfg.RPC.Connected(p) || tr.remote.connected(p, tr.cfg.Gossip.IsAlive)
	}
	return tr.cfg.Gossip.IsAlive(p)
}

func (tr *Tracker) isClient(p ids.Node) bool {
	return tr.cfg.Catalog.Known()[p].Role == state.RoleClient || p == tr.cfg.Self && tr.cfg.Role == state.RoleClient
}

// Displacer returns the member that answers at p's address instead of p, or 0.
func (tr *Tracker) Displacer(p ids.Node) ids.Node {
	m, ok := tr.cfg.Catalog.Known()[p]
	if !ok || m.Addr == "" || p == tr.cfg.Self || m.Role == state.RoleClient {
		return 0
	}
	rivals := tr.cfg.Catalog.At(m.Addr)
	if len(rivals) == 0 || len(rivals) == 1 && rivals[0] == p {
		return 0
	}
	at, when := tr.cfg.RPC.Reached(p)
	if at != "" && at != m.Addr {
		return 0 // it has moved, and lives
	}
	for _, q := range rivals {
		switch {
		case q == p:
		case q == tr.cfg.Self && at != m.Addr:
			return q
		case q != tr.cfg.Self:
			if qat, qwhen := tr.cfg.RPC.Reached(q); qat == m.Addr && (at != m.Addr || qwhen.After(when)) {
				return q
			}
		}
	}
	return 0
}

// Running lists the live nodes that can run jobs.
func (tr *Tracker) Running() []ids.Node {
	return slices.DeleteFunc(tr.cfg.Gossip.Alive(), tr.cfg.Catalog.IsWitness)
}

// LiveStores lists the live nodes that store file contents.
func (tr *Tracker) LiveStores() []ids.Node {
	return slices.DeleteFunc(tr.Running(), func(p ids.Node) bool { return !tr.cfg.Catalog.KeepsFiles(p) })
}

// onMember is called when gossip finds a node alive or dead.
func (tr *Tracker) onMember(p ids.Node, alive bool) {
	tr.cfg.Log.Info("member changed", "member", p.String(), "alive", alive)
	tr.cfg.Changed()
	if !alive {
		tr.loads.Remove(p)
		tr.cfg.RPC.Check(p)
	}
}

// Down reports whether a node has been heard from and is now dead.
func (tr *Tracker) Down(p ids.Node) bool {
	_, unheard := tr.Silence(p)
	return !tr.Alive(p) && !unheard // since this daemon began: it may just have
}

// Load returns a node's latest load.
func (tr *Tracker) Load(id ids.Node) (policy.Load, bool) { return tr.loads.Get(clock.Now(), id) }

// Maintenance returns when a node's maintenance ends, or the zero time if it has none.
func (tr *Tracker) Maintenance(p ids.Node) time.Time {
	return tr.cfg.Catalog.Maintenance(p, tr.cfg.Clock.Wall())
}

// InMaintenance reports whether a node keeps its blocks, replicas and votes however long it is unresponsive.
func (tr *Tracker) InMaintenance(p ids.Node) bool { return !tr.Maintenance(p).IsZero() }

const (
	// Settling is how long after its start a node declares no member dead, because gossip takes a few seconds to
	// reach everyone.
	Settling = 10 * time.Second
	// defaultGrace is how long a voter may be unresponsive before it is replaced, and the least time that repair waits.
	defaultGrace = time.Minute
)
