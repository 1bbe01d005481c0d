package replicas

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// Config holds the dependencies of a Set.
type Config struct {
	Self     ids.Node
	Role     state.Role
	Log      *slog.Logger
	Dir      datadir.Dir
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	Alive    func(ids.Node) bool
	Dispute  func() error                       // see Contradiction; must be quick
	Changed  func()                             // wakes the reconciler; must not block
	Machine  func(ids.Volume) multiraft.Machine // returns a volume's state machine; nil on a witness
	Added    func(*multiraft.Group)             // called for each replica before All lists it
	Dropping func(ids.Volume)                   // called before a replica is erased, also if its volume lives on
	Deleted  func(ids.Volume)                   // called when a volume vanishes from the catalog
}

// Set holds a node's replicas of the Raft groups. It is empty on a client node.
type Set struct {
	cfg Config

	host     *multiraft.Host
	memory   memory
	missed   MissedFences
	presence presence
	census   census

	changing chan struct{}       // a semaphore of one for the creation and erasure of replicas
	unopened map[ids.Volume]bool // replicas on the disk

	mu      sync.Mutex
	open    map[ids.Group]*replica
	all     []*multiraft.Group // nil after a change of open
	changed map[ids.Group]*multiraft.Group
	led     atomic.Int64
}

// replica is an open replica with what its last change of status has shown.
type replica struct {
	*multiraft.Group
	leaderless atomic.Int64 // the clock.Instant since which it has no leader, or 0
	member     atomic.Bool  // it is filled, and part of its own configuration
	leads      bool         // guarded by Set.mu
	dropped    atomic.Bool
}

// New creates the Set.
func New(cfg Config) *Set {
	return &Set{cfg: cfg, changing: make(chan struct{}, 1), missed: MissedFences{wanted: notify.NewSignal()}, unopened: map[ids.Volume]bool{}, open: map[ids.Group]*replica{}}
}

// Open opens the Raft host with the replica of the cluster state, and that of the root volume if there is one. It calls
// before when the databases are open but the replicas are not. Client nodes do not call Open.
func (rs *Set) Open(hc multiraft.Config, clusterState multiraft.Machine, before func(*multiraft.Host) error) (err error) {
	hc.Self, hc.Dir, hc.Transport = rs.cfg.Self, rs.cfg.Dir.Join(datadir.DirGroups), transport{rs.cfg.RPC}
	var first, root *multiraft.Group
	if rs.host, first, root, err = rs.cfg.Dir.OpenHost(hc, clusterState, rs.cfg.Machine(0), before); err != nil {
		return err
	}
	rs.cfg.RPC.HandleCast(CastRaft, func(from ids.Node, _, data []byte) {
		if err := rs.host.Receive(from, data); err != nil {
			rs.cfg.Log.Debug("raft message refused", "from", from.String(), "err", err)
		}
	})
	rs.cfg.RPC.HandleStream(multiraft.Service, func(ctx context.Context, from ids.Node, c net.Conn) {
		if err := rs.host.ReceiveSnapshot(ctx, from, c); err != nil {
			rs.cfg.Log.Warn("cannot receive a raft snapshot", "from", from.String(), "err", err)
		}
	})
	rs.cfg.RPC.Handle(methodPrepare, rs.servePrepare)
	if rs.cfg.Role == state.RoleStore {
		rs.cfg.RPC.Handle(MethodPlacements, rs.servePlacements)
		rs.cfg.RPC.HandleStream(serviceRead, rs.serveRead)
		syncQuery.register(rs)
		statsQuery.register(rs)
		sessionQuery.register(rs)
		fenceQuery.register(rs)
		upQuery.register(rs)
		rs.cfg.RPC.Handle(methodPresent, rs.servePresent)
		rs.cfg.RPC.Handle(methodMissed, rs.serveMissed)
	}
	for _, g := range rs.host.Groups() {
		if v, _ := g.Volume(); v != 0 {
			rs.unopened[v] = true
		}
	}
	rs.add(first)
	if root != nil {
		rs.add(root)
	}
	return nil
}

// Host returns the Raft host, or nil on a client node.
func (rs *Set) Host() *multiraft.Host { return rs.host }

// Root returns the replica of the root volume, or nil if this node has none.
func (rs *Set) Root() *multiraft.Group {
	if r := rs.replica(ids.RootGroup); r != nil {
		return r.Group
	}
	return nil
}

// StateVoters returns the voters of the cluster state, as the local replica knows them. Client nodes do not call it.
func (rs *Set) StateVoters() []ids.Node { return rs.replica(ids.RecordGroup).Status().Voters }

// LeaderlessFor returns how long a local replica has known no leader.
func (rs *Set) LeaderlessFor(g ids.Group) time.Duration {
	if r := rs.replica(g); r != nil {
		if at := clock.Instant(r.leaderless.Load()); at != 0 {
			return clock.Now().Sub(at)
		}
	}
	return 0
}

// CastRaft is the RPC method that carries Raft messages.
const CastRaft = "raft"

// transport carries the groups' messages over the endpoint.
type transport struct{ ep *rpc.Endpoint }

func (t transport) Send(to ids.Node, msg []byte) error {
	return t.ep.Cast(to, CastRaft, struct{}{}, msg)
}

func (t transport) Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error) {
	return t.ep.Dial(ctx, to, service)
}

// HaveMember reports whether a node is a voter or learner of the cluster state and, until that is placed, of the root volume.
func (rs *Set) HaveMember(p ids.Node) bool {
	root, record := rs.Root(), rs.cfg.Catalog.RootVolume()
	return includes(rs.replica(ids.RecordGroup).Status(), p) && (len(record.Placement.Planned()) > 0 || root != nil && includes(root.Status(), p))
}

func includes(st multiraft.Status, n ids.Node) bool {
	return slices.Contains(st.Voters, n) || slices.Contains(st.Learners, n)
}

// All lists the local replicas: that of the cluster state, then those of volumes in order.
func (rs *Set) All() []*multiraft.Group {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.all == nil {
		for _, g := range slices.Sorted(maps.Keys(rs.open)) {
			rs.all = append(rs.all, rs.open[g].Group)
		}
	}
	return rs.all
}

// TakeChanged returns the replicas whose role, term, leader or configuration has changed since the last call.
func (rs *Set) TakeChanged() map[ids.Group]*multiraft.Group {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	changed := rs.changed
	rs.changed = nil
	return changed
}

// Led returns how many groups this node leads.
func (rs *Set) Led() int { return int(rs.led.Load()) }

func (rs *Set) replica(g ids.Group) *replica {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.open[g]
}

// add adds an open replica to the set.
func (rs *Set) add(g *multiraft.Group) {
	r := &replica{Group: g}
	watched := false // guarded by rs.mu
	g.Watch(func(st multiraft.Status) {
		rs.mu.Lock()
		watched = true
		rs.note(r, st)
		rs.mu.Unlock()
		rs.cfg.Changed()
	})
	st := g.Status()
	rs.cfg.Added(g)
	rs.mu.Lock()
	if !watched { // otherwise st may be outdated
		rs.note(r, st)
	}
	rs.open[g.ID()], rs.all = r, nil
	rs.mu.Unlock()
	rs.cfg.Changed()
}

// note records a replica's status. The caller holds rs.mu.
func (rs *Set) note(r *replica, st multiraft.Status) {
	if r.dropped.Load() {
		return
	}
	if st.Leader != 0 {
		r.leaderless.Store(0)
	} else {
		r.leaderless.CompareAndSwap(0, int64(clock.Now()))
	}
	r.member.Store(includes(st, rs.cfg.Self))
	rs.setLeads(r, st.Role == multiraft.Leader)
	if rs.changed == nil {
		rs.changed = map[ids.Group]*multiraft.Group{}
	}
	rs.changed[r.ID()] = r.Group
}

func (rs *Set) setLeads(r *replica, leads bool) {
	if leads && !r.leads {
		rs.led.Add(1)
	} else if !leads && r.leads {
		rs.led.Add(-1)
	}
	r.leads = leads
}

// remove takes a replica out of the set, before it is erased.
func (rs *Set) remove(r *replica) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r.dropped.Store(true)
	rs.setLeads(r, false)
	delete(rs.open, r.ID())
	rs.all = nil
}
