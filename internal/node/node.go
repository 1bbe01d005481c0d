package node

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/migrations"
	"github.com/unum-os/unum/internal/node/apiserver"
	"github.com/unum-os/unum/internal/node/halt"
	"github.com/unum-os/unum/internal/node/leave"
	"github.com/unum-os/unum/internal/node/monitor"
	"github.com/unum-os/unum/internal/node/reconciler"
	"github.com/unum-os/unum/internal/node/upgrade"
	"github.com/unum-os/unum/internal/service/notice"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/volume/offlineapi"
)

// Node is one node's daemon. It holds the parts, and no state of its own.
type Node struct {
	*memberParts
	*serverParts
	client clientParts

	halter     *halt.Halter // nil on a client node
	leaver     *leave.Leaver
	reconciler *reconciler.Reconciler
	monitor    *monitor.Monitor
	upgrades   *upgrade.Service
	terminals  *notice.Terminals
	metrics    *metric.Server
	restart    restartPreparation

	lock io.Closer               // of the data directory
	end  context.CancelCauseFunc // of Run
}

// ErrLeft is returned by Run when the node has left the cluster. Found then returns it too, so that a
// supervisor that restarts the daemon does not create a new cluster.
var ErrLeft = errors.New("this machine has left its cluster")

// cleanup collects what a failed Open must release.
type cleanup []func() error

func (c *cleanup) add(f func() error) { *c = append(*c, f) }

// Open reads the node in cfg.Dir and builds its parts. Run starts them.
func Open(cfg Config) (*Node, error) {
	if err := cfg.ready(); err != nil {
		return nil, err
	}
	n := &Node{memberParts: &memberParts{cfg: cfg, wake: notify.NewSignal()}}
	n.client = clientParts{memberParts: n.memberParts, tellUser: func(uid uint32, text string) { n.terminals.Tell(uid, text) }}
	n.serverParts = newServerParts(n.memberParts, serverHooks{
		describeMember: func(ctx context.Context, m state.Member) *api.Member { return n.monitor.Member(ctx, m) },
		leaving:        func() bool { return n.leaver.Underway() },
		loads: func(ctx context.Context) (*api.LoadsResponse, error) {
			return apiserver.NewNode(n.apiConfig()).Loads(ctx, &api.LoadsRequest{})
		},
	})
	n.fs.tellUser = n.client.tellUser
	var undo cleanup
	if err := n.open(&undo); err != nil {
		for _, f := range slices.Backward(undo) {
			err = errors.Join(err, f())
		}
		return nil, err
	}
	return n, nil
}

// open builds the parts, each after those it depends on.
func (n *Node) open(undo *cleanup) error {
	dir := n.cfg.dir()
	if is, err := dir.Has(datadir.FileNode); err != nil {
		return err
	} else if is { // otherwise there is nothing to lock, and LoadInfo fails
		if n.lock, err = dir.Lock(); err != nil {
			return err
		}
		undo.add(n.lock.Close)
	}
	d, err := migrations.Node{Dir: dir, Disks: n.cfg.Disks.Add}.Open()
	if err != nil {
		return err
	}
	was := d
	if err := members.Configure(&d, n.cfg.Addr, n.cfg.Peer); err != nil {
		return err
	}
	if n.holder, n.key, err = dir.LoadIdentity(d); err != nil {
		return err
	}
	n.id, n.file = d.Node, datadir.NewNodeFile(dir, d)
	if n.cfg.shift != nil {
		clock.Use(n.cfg.shift)
	}
	n.cfg.Log = n.cfg.Log.With("node", n.id.String())
	if err := n.openEndpoints(undo); err != nil {
		return err
	}
	n.ballast = datadir.OpenBallast(dir, n.log("ballast"))
	n.cache = diskcache.New(diskcache.Config{Dir: dir.Join(datadir.DirCache), FS: n.cfg.FS, Limit: n.cfg.CacheSize, Log: n.log("diskcache")})
	if err := disk.SyncDir(dir.FS, dir.Path); err != nil { // the last process may have been killed before a new format was durable
		return errs.Wrap(err, "start", dir.Path)
	}
	if err := n.openCluster(n.serverParts); err != nil {
		return err
	}
	if d.Role == state.RoleClient {
		err = n.client.open()
	} else {
		err = n.openGroups(undo, &n.events.interruptions)
	}
	if err != nil {
		return err
	}
	if d.Role == state.RoleStore {
		if err := n.openServer(undo); err != nil {
			return err
		}
	}
	n.openUpkeep()
	n.terminals = n.newTerminals()
	n.ctl.Ready, n.calls.Ready = n.awaitSupported, n.awaitSupported
	apiserver.Register(n.calls, n.apiConfig())
	api.RegisterUpgradesServer(n.calls, n.upgrades)
	api.RegisterOfflineServer(n.calls, n.client.offlineAPI())
	if d.Role == state.RoleClient {
		n.client.openRelay()
	}
	if n.metrics, err = n.newMetrics(); err != nil {
		return err
	}
	if d.Addr != was.Addr || d.AddrFound != was.AddrFound || !slices.Equal(d.Seeds, was.Seeds) { // later starts keep them
		return n.file.Update(func(*datadir.Info) {})
	}
	return nil
}

// openUpkeep builds the parts that look after the node as a whole, and so need all others.
func (n *Node) openUpkeep() {
	if n.file.Role != state.RoleClient { // the cluster must not be able to stop a client's daemon
		n.halter = halt.New(halt.Config{
			Self: n.id, Log: n.log("halt"), RPC: n.ep, State: n.state, Catalog: n.catalog, Alive: n.tracker.Alive, Exit: func() { n.end(nil) },
			Manager: n.job.manager, Session: func() clock.Instant { return n.fs.tree.Until() }, Flush: n.flush,
			Disconnect: func(job ids.Job) { n.provided.proxy.Disconnect(job) },
		})
	}
	n.leaver = leave.New(leave.Config{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, State: n.state, Catalog: n.catalog, Replicas: n.replicas,
		Tracker: n.tracker, Addresses: n.addrs, Authority: n.authority, Certificate: n.cert, Callers: n.callers,
		Layout: n.layout, Journals: n.store.blocks.Journals, Collector: n.store.blocks.Collector,
		Files: n.fs.tree, Registry: n.job.registry, Manager: n.job.manager, Home: n.job.home,
		Drainer: n.job.drainer, Stop: func(cause error) { n.end(cause) }, CheckSent: n.checkSent, FlushRemote: n.fs.remote.Flush,
		Borrowers: func() []ids.Node { return n.job.mount.borrowers() },
	})
	n.reconciler = reconciler.New(reconciler.Config{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Dir: n.cfg.dir(), RPC: n.ep, State: n.state, Catalog: n.catalog,
		Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Authority: n.authority, Certificate: n.cert,
		Recoverer: n.recovery, Leaver: n.leaver, Wake: n.wake,
		Servers: n.store.servers, Stopping: n.shutdown.Begun, CheckHealth: n.checkFitToLead,
	})
	n.monitor = monitor.New(monitor.Config{
		Self: n.id, Role: n.file.Role, Build: n.cfg.Build, Mount: n.cfg.Mount, Clock: n.cfg.Clock, File: n.file,
		Ballast: n.ballast, Holder: n.holder, RPC: n.ep, Control: n.ctl, Gossip: n.gossip, Catalog: n.catalog,
		Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Gate: n.gate, Authority: n.authority, Layout: n.layout,
		Leaver: n.leaver, Reconciler: n.reconciler, Segments: n.store.segments, Repair: n.store.blocks.Repair, Ledger: n.store.blocks.Ledger, Refs: n.store.refs, Files: n.fs.tree,
		FUSE: n.mount.fuse, Lost: n.lostStore(), Accounts: n.fs.accounts, Manager: n.job.manager, Mounted: n.mount.mounted.Load,
		UserMount: n.client.user, Clocks: n.clocks, MetricsError: func() error { return n.metrics.Err() }, Loops: n.state.Loops(), Checks: healthChecks(n.features),
		Finalizer: n.finalizer, Guard: &n.guard,
	})
	n.upgrades = upgrade.New(upgrade.Config{
		Self: n.id, Role: n.file.Role, Build: n.cfg.Build, Exe: n.cfg.Exe, Log: n.log("upgrade"), RPC: n.ep, Finalizer: n.finalizer,
		Oldest:     func() clusterversion.Version { return max(n.file.Info().ClusterVersion(), n.catalog.Version()) },
		Conditions: func() []*api.Condition { return monitor.ToAPI(n.monitor.Conditions()) },
		HandOver:   n.unlessJobsEnd(n.handOverForRoll), Restart: n.cfg.Restart,
	})
}

// checkFitToLead returns a health condition that makes this node unhealthy, or may soon stop its Raft log.
func (n *Node) checkFitToLead() error {
	for _, c := range n.monitor.Conditions() {
		if c.Severity == health.Error || c.Code == health.ReserveUsed {
			return errs.E(errs.Busy, "", "", "%s", c.Text)
		}
	}
	return nil
}

func (n *Node) apiConfig() apiserver.Config {
	return apiserver.Config{
		Self: n.id, Role: n.file.Role, Build: n.cfg.Build, Settings: n.cfg.Settings, Clock: n.cfg.Clock, File: n.file,
		State: n.state, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Logins: n.logins,
		Callers: n.callers, Recoverer: n.recovery, Leaver: n.leaver, Monitor: n.monitor, Blocks: n.store.blocks.Client, Files: n.fs.tree,
		Lost: n.lostStore(), People: n.fs.people, Accounts: n.fs.accounts, Volumes: n.fs.volumes, Checker: n.fs.checker,
		Home: n.job.home, Scheduler: n.job.scheduler, Balancer: n.job.balancer, Drainer: n.job.drainer, HandOver: n.unlessJobsEnd(n.HandOver), Halter: n.halter,
		Search: n.fs.search, Shares: n.provided.shares, ConsoleLogin: n.provided.consoleLogin, UserMount: n.client.user,
	}
}

// lostStore returns where the node saves changes that it could not flush. A witness has no such store.
func (n *Node) lostStore() *lostfound.Store { return cmp.Or(n.store.lost, n.client.lost) }

// checkSent returns an error if leaving the cluster would strand changes: files that unum lost does not list, or changes
// that were made offline.
func (n *Node) checkSent() error {
	if lost := n.lostStore(); lost != nil {
		files, err := lost.PlainFiles()
		if len(files) > 0 {
			return errs.E(errs.Busy, "", "", "%s holds changes that were never published", files[0]).WithRemedy("move it to where it belongs, or remove it")
		}
		if err != nil {
			return err
		}
	}
	return n.client.checkSent()
}

// newMetrics registers what all parts count and makes the endpoint.
func (n *Node) newMetrics() (*metric.Server, error) {
	reg := prometheus.NewRegistry()
	cs := slices.Concat(n.monitor.Collectors(), n.ep.Collectors(), offlineapi.Collectors(n.client.offlineTree))
	if n.replicas.Host() != nil {
		cs = slices.Concat(cs, n.replicas.Host().Collectors(), n.gossip.Collectors(), n.finalizer.Collectors())
	}
	if n.file.Role == state.RoleStore {
		cs = slices.Concat(cs, n.serverCollectors(), n.reconciler.Collectors())
	}
	if n.file.Role != state.RoleWitness {
		cs = append(cs, n.cache.Collectors()...)
	}
	if n.client.user != nil {
		cs = append(cs, n.client.user)
	}
	for _, c := range cs {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return metric.NewServer(n.cfg.Metrics, reg, n.log("metrics")), nil
}
