package node

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/clones"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/member/finalize"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/recovery"
	"github.com/unum-os/unum/internal/member/rekey"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/node/observer"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/sys/fdstore"
	"github.com/unum-os/unum/internal/sys/tuning"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// memberParts make a machine a member of a cluster. Nodes of every role have them.
type memberParts struct {
	cfg     Config
	id      ids.Node
	key     [32]byte // names the blocks
	file    *datadir.NodeFile
	holder  *pki.Holder
	ballast *datadir.Ballast
	cache   *diskcache.Cache
	ep      *rpc.Endpoint
	ctl     *socket.Server
	calls   *api.Server
	wake    notify.Signal // of the reconciler
	sockets fdstore.Store // pass from one daemon to the next

	state    *stateclient.Client
	catalog  *catalog.Catalog
	replicas *replicas.Set
	gossip   *gossip.Members // nil on a client node
	tracker  *members.Tracker
	addrs    *members.Addresses
	clocks   *members.Clocks
	guard    clones.Guard // not started on a client node
	shutdown *members.Shutdown
	layout   *volumes.Layout
	recovery *recovery.Recoverer

	finalizer *finalize.Finalizer

	gate      *access.Gate
	authority *access.Authority
	cert      *access.Certificate
	logins    *access.Logins
	callers   *access.Callers
}

// memberHooks are the calls from the memberParts up to the file system and the jobs, which are built later. A node that
// has neither ignores them.
type memberHooks interface {
	volumeMachine(ids.Volume) multiraft.Machine
	replicaAdded(*multiraft.Group)
	replicaDropping(ids.Volume)
	volumeDeleted(ids.Volume)
	dropCaches(ids.Group)
	claims() *claimdb.DB
	flush(context.Context) error
}

// log returns the logger of a part.
func (m *memberParts) log(part string) *slog.Logger { return m.cfg.Log.With("part", part) }

// openEndpoints builds the RPC endpoint and the control socket.
func (m *memberParts) openEndpoints(undo *cleanup) (err error) {
	var servers func() []ids.Node
	if m.file.Role == state.RoleClient {
		servers = func() []ids.Node { return m.tracker.Servers() }
	}
	m.ep, err = rpc.New(rpc.Config{Self: m.id, Cert: m.holder, ListenAddr: members.ListenAddr(m.file.Addr()), Clock: m.cfg.Clock, Log: m.log("rpc"),
		Network: m.cfg.Network, Servers: servers, Greeter: &m.guard, Patience: func() time.Duration { return m.catalog.Patience() },
		Resolve: func(p ids.Node) []string { return m.addrs.Resolve(p) },
		Found:   func(p ids.Node, addr string) { m.addrs.Hint(p, addr) },
		Allowed: func(p pki.Peer) bool { return m.gate.Allow(p) },
		Permit:  func(p pki.Peer, what string) error { return m.gate.Permit(p, what) }})
	if err != nil {
		return err
	}
	undo.add(func() error { // Run with a context that has ended releases the listener
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		return m.ep.Run(ctx)
	})
	m.ctl, m.calls = socket.New(socket.Config{Path: m.cfg.Socket, Log: m.log("control")}), api.NewServer(0)
	m.ctl.HandleImage()
	m.ctl.HandleHTTP2(m.calls.Serve)
	return nil
}

// openCluster builds the parts for membership and access. It opens no database, because the checks of
// unum up --without need these parts before the replicas are opened.
func (m *memberParts) openCluster(above memberHooks) (err error) {
	m.state = stateclient.New(m.ep, func() []ids.Node { return m.catalog.StorageNodes() }, m.cfg.Clock)
	m.catalog = catalog.New(catalog.Config{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, File: m.file, State: m.state, Changed: m.wake.Notify,
	})
	if m.file.Role != state.RoleClient {
		err = m.guard.Start(clones.Config{Log: m.log("clones"), Dir: m.cfg.dir(), File: m.file, Connected: m.ep.Connected, Catalog: m.catalog,
			MakeRoom: m.ballast.Release, Restored: m.cfg.Restored})
		if err != nil {
			return err
		}
	}
	m.replicas = replicas.New(replicas.Config{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, Dir: m.cfg.dir(), RPC: m.ep, State: m.state, Catalog: m.catalog,
		Alive: func(p ids.Node) bool { return m.tracker.Alive(p) }, Dispute: m.guard.Dispute, Changed: m.wake.Notify,
		Machine: above.volumeMachine, Added: above.replicaAdded, Dropping: above.replicaDropping, Deleted: above.volumeDeleted,
	})
	if m.file.Role != state.RoleClient {
		if m.gossip, err = gossip.New(gossip.Config{Self: m.id, Seeds: m.catalog.Peers, RPC: m.ep, Log: m.log("gossip")}); err != nil {
			return err
		}
	}
	m.tracker = members.NewTracker(members.TrackerConfig{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, File: m.file, RPC: m.ep, Gossip: m.gossip, Catalog: m.catalog,
		Replicas: m.replicas, Clock: m.cfg.Clock, Changed: m.wake.Notify,
	})
	if grace := m.cfg.labDuration("UNUM_LAB_GRACE"); grace > 0 {
		m.tracker.Grace = grace
	}
	m.addrs = members.NewAddresses(members.AddressesConfig{
		Self: m.id, Hostname: m.cfg.Hostname, Log: m.cfg.Log, File: m.file, RPC: m.ep, Gossip: m.gossip, State: m.state,
		Catalog: m.catalog, Replicas: m.replicas, Tracker: m.tracker, Changed: m.wake.Notify,
	})
	m.clocks = members.NewClocks(members.ClocksConfig{Self: m.id, Clock: m.cfg.Clock, RPC: m.ep, Gossip: m.gossip, Tracker: m.tracker})
	m.gate = access.NewGate(access.GateConfig{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, Clock: m.cfg.Clock, File: m.file, Holder: m.holder, RPC: m.ep, State: m.state,
		Catalog: m.catalog, Tracker: m.tracker, Keys: m.keys(),
	})
	m.authority = access.NewAuthority(access.AuthorityConfig{
		Self: m.id, Role: m.file.Role, VolumeKey: m.key, Log: m.cfg.Log, Clock: m.cfg.Clock, Dir: m.cfg.dir(), File: m.file,
		Holder: m.holder, RPC: m.ep, State: m.state, Catalog: m.catalog, Tracker: m.tracker, Gate: m.gate, Keys: m.keys(),
	})
	m.cert = access.NewCertificate(access.CertificateConfig{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, Clock: m.cfg.Clock, Dir: m.cfg.dir(), Holder: m.holder, RPC: m.ep,
		Catalog: m.catalog, Addresses: m.addrs,
	})
	m.logins = access.NewLogins(access.LoginsConfig{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, Dir: m.cfg.dir(), Holder: m.holder, RPC: m.ep, Catalog: m.catalog,
		Tracker: m.tracker,
	})
	m.callers = access.NewCallers(access.CallersConfig{
		Self: m.id, Role: m.file.Role, Clock: m.cfg.Clock, Holder: m.holder, State: m.state, Gate: m.gate, Logins: m.logins, Keys: m.keys(),
	})
	m.finalizer = finalize.New(finalize.Config{
		Self: m.id, Role: m.file.Role, Log: m.log("finalize"), File: m.file, RPC: m.ep, State: m.state, Catalog: m.catalog, AsCaller: m.callers.Do,
		Informed: m.tracker.Informed,
	})
	m.layout = volumes.NewLayout(volumes.LayoutConfig{
		Self: m.id, Gossip: m.gossip, Catalog: m.catalog, Replicas: m.replicas, Tracker: m.tracker,
	})
	m.recovery = recovery.New(recovery.Config{
		Self: m.id, Role: m.file.Role, Without: m.cfg.Without, Log: m.cfg.Log, Dir: m.cfg.dir(), File: m.file, Holder: m.holder,
		RPC: m.ep, State: m.state, Catalog: m.catalog, Replicas: m.replicas, Tracker: m.tracker, Addresses: m.addrs,
		Gate: m.gate, Authority: m.authority, Certificate: m.cert, Forget: above.dropCaches,
		Claims: above.claims,
	})
	m.shutdown = members.NewShutdown(members.ShutdownConfig{
		Self: m.id, Role: m.file.Role, Log: m.cfg.Log, RPC: m.ep, Catalog: m.catalog, Replicas: m.replicas, Tracker: m.tracker,
		Flush: above.flush,
	})
	return nil
}

// openGroups opens the replicas of a server node or witness.
func (m *memberParts) openGroups(undo *cleanup, interruptions *observer.Interruptions) error {
	witness := m.file.Role == state.RoleWitness
	var machine multiraft.Machine // a witness has none
	if !witness {
		machine = &state.Machine{OnChange: func(uint64) { m.catalog.Refresh(); m.state.NotifyChanged() }, OnInterruption: interruptions.Add}
	}
	err := m.replicas.Open(multiraft.Config{Log: m.log("raft"), Witness: witness, IsWitness: m.catalog.IsWitness, Tick: m.cfg.tick, Memory: tuning.MachineMemory(),
		FS: vfs.OnDiskFull(m.cfg.FS, m.ballast.Release), Unknown: func(ids.Group) { m.tracker.Hurry() }}, machine, m.recovery.CheckWithout)
	if err != nil {
		return err
	}
	undo.add(m.replicas.Host().Close)
	m.guard.Attach(m.replicas)
	m.state.Attach(m.replicas.Host(), m.log("leader"))
	if witness { // it leads only briefly, and sends file system clients on to the next leader
		server.Serve(m.ep, func(ids.Group) *server.Server { return nil })
	} else {
		m.state.Serve(m.gate)
	}
	return nil
}

func (m *memberParts) keys() rekey.Keys {
	if m.file.Role != state.RoleStore {
		return rekey.Keys{}
	}
	return rekey.Keys{Master: m.key, View: m.state.View}
}

func (m *memberParts) dataPolicy() datapolicy.Guard {
	return datapolicy.Guard{State: m.state, Catalog: m.catalog}
}

// filePatience is how long file operations wait for an outage to pass. A stopping daemon waits for them, so it has none.
func (m *memberParts) filePatience() time.Duration {
	if m.shutdown.Begun() {
		return 0
	}
	return m.catalog.Patience()
}

// clusterTime returns the median of the voters' clocks.
func (m *memberParts) clusterTime(ctx context.Context) (time.Time, error) {
	return m.clocks.MedianTime(ctx, m.state.Group().Status().Voters)
}

// hostname returns a member's host name, or else its ID.
func (m *memberParts) hostname(p ids.Node) string { return cmp.Or(m.catalog.Hostname(p), p.String()) }

// isSessionVolume reports whether a volume has session semantics.
func (m *memberParts) isSessionVolume(v ids.Volume) bool { return m.catalog.Settings(v).Session }

// owner names this node in what it stores outside its data directory, or must not mistake for another node's.
func (m *memberParts) owner() string { return m.file.Cluster + " " + m.id.String() }

// followClock keeps a lab's clock at what its file says.
func (m *memberParts) followClock(ctx context.Context) error {
	if m.cfg.shift == nil {
		<-ctx.Done()
		return nil
	}
	return m.cfg.shift.Follow(ctx, m.cfg.ClockFile, m.log("clock"))
}

// runControl serves the control socket, and publishes the cluster's patience beside it.
func (m *memberParts) runControl(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { m.publishPatience(ctx) })
	return m.ctl.Run(ctx)
}

func (m *memberParts) publishPatience(ctx context.Context) {
	defer socket.WithdrawPatience(m.cfg.Socket)
	for published := time.Duration(-1); ; {
		changed := m.catalog.Changed()
		if now := m.catalog.Patience(); now != published {
			published = now
			if err := socket.PublishPatience(m.cfg.Socket, now); err != nil {
				m.cfg.Log.Warn("commands will not wait for a restart of this daemon", "err", err)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
