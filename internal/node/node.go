package node

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/gateway/messages"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/recovery"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/node/apiserver"
	"github.com/unum-os/unum/internal/node/halt"
	"github.com/unum-os/unum/internal/node/leave"
	"github.com/unum-os/unum/internal/node/monitor"
	"github.com/unum-os/unum/internal/node/reconciler"
	"github.com/unum-os/unum/internal/service/notice"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/volume/offlineapi"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Node is one node's daemon. It holds the parts, and no state of its own.
type Node struct {
	cfg     Config
	id      ids.Node
	lock    io.Closer // of the data directory
	file    *datadir.NodeFile
	holder  *pki.Holder
	ballast *datadir.Ballast
	ep      *rpc.Endpoint
	ctl     *socket.Server
	calls   *api.Server
	metrics *metric.Server
	wake    notify.Signal           // of the reconciler
	end     context.CancelCauseFunc // of Run

	state    *stateclient.Client
	catalog  *catalog.Catalog
	replicas *replicas.Set
	gossip   *gossip.Members // nil on a client node
	tracker  *members.Tracker
	addrs    *members.Addresses
	shutdown *members.Shutdown
	halter   *halt.Halter // nil on a client node

	gate      *access.Gate
	authority *access.Authority
	cert      *access.Certificate
	logins    *access.Logins
	callers   *access.Callers

	fs      fileParts
	job     jobParts
	svc     serviceParts
	console consoleParts
	events  eventParts

	notices   *notice.Service // nil unless this is a storage node
	terminals *notice.Terminals

	tls      *pki.ServerCerts  // nil unless this is a storage node
	shares   *shares.Service   // likewise
	messages *messages.Service // likewise
	sites    siteParts         // likewise
	signOn   *signon.Service   // likewise

	recovery   *recovery.Recoverer
	leaver     *leave.Leaver
	reconciler *reconciler.Reconciler
	monitor    *monitor.Monitor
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
	n := &Node{cfg: cfg, wake: notify.NewSignal()}
	var undo cleanup
	if err := n.open(&undo); err != nil {
		for _, f := range slices.Backward(undo) {
			err = errors.Join(err, f())
		}
		return nil, err
	}
	return n, nil
}

// open builds the parts, each after those it depends on. Where two parts need each other, the earlier one gets
// a function that looks the later one up when it is called.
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
	d, err := dir.LoadInfo()
	if err != nil {
		return err
	}
	if err := dir.CheckUpgrade(d.Version, n.cfg.Disks.Add); err != nil {
		return err
	}
	was := d
	if err := members.Configure(&d, n.cfg.Addr, n.cfg.Peer); err != nil {
		return err
	}
	if n.holder, n.fs.key, err = dir.LoadIdentity(d); err != nil {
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
	n.ballast = datadir.OpenBallast(dir, n.part("ballast"))
	n.fs.cache = diskcache.New(diskcache.Config{Dir: dir.Join(datadir.DirCache), FS: n.cfg.FS, Limit: n.cfg.CacheSize, Log: n.part("diskcache")})
	save := func() error { return n.file.Update(func(*datadir.Info) {}) }
	if d.Version < datadir.Version { // an older program must not read what this one is about to write
		if err := save(); err != nil {
			return err
		}
	}
	if err := n.openCluster(); err != nil {
		return err
	}
	if d.Role == state.RoleClient {
		err = n.openClientFiles()
	} else {
		err = n.openGroups(undo)
	}
	if err != nil {
		return err
	}
	if d.Role == state.RoleStore {
		fence := func(*cleanup) error {
			return n.recovery.FenceWithout(func(b ids.BlockName) bool { return n.fs.segments.Has(b) })
		}
		for _, open := range []func(*cleanup) error{n.openFiles, fence, n.openEvents, n.openReliability, n.openSockets, n.openJobs, n.openPower, n.openFlocking, n.openMount, n.openMessages, n.openShares, n.openNotices, n.openSchedules, n.openHTTPS, n.openServiceNetwork, n.openServices, n.openBackups, n.openSites, n.openSignOn, n.openRekeying, n.openConsole} {
			if err := open(undo); err != nil {
				return err
			}
		}
	}
	n.shutdown = members.NewShutdown(members.ShutdownConfig{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, RPC: n.ep, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker,
		Flush: n.flush,
	})
	n.openHalter()
	n.leaver = leave.New(leave.Config{
		FlushRemote: n.fs.remote.Flush,
		Self:        n.id, Role: n.file.Role, Log: n.cfg.Log, State: n.state, Catalog: n.catalog, Replicas: n.replicas,
		Tracker: n.tracker, Addresses: n.addrs, Authority: n.authority, Certificate: n.cert, Callers: n.callers,
		Layout: n.fs.layout, Blocks: n.fs.blocks, Files: n.fs.tree, Registry: n.job.registry, Manager: n.job.manager, Home: n.job.home,
		Drainer: n.job.drainer, Stop: func(cause error) { n.end(cause) }, CheckSent: n.checkSent,
	})
	n.reconciler = reconciler.New(reconciler.Config{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Dir: n.cfg.dir(), RPC: n.ep, State: n.state, Catalog: n.catalog,
		Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Authority: n.authority, Certificate: n.cert,
		Recoverer: n.recovery, Leaver: n.leaver, Wake: n.wake,
	})
	n.monitor = monitor.New(monitor.Config{
		Self: n.id, Role: n.file.Role, Build: n.cfg.Build, Mount: n.cfg.Mount, Clock: n.cfg.Clock, File: n.file,
		Ballast: n.ballast, Holder: n.holder, RPC: n.ep, Control: n.ctl, Gossip: n.gossip, Catalog: n.catalog,
		Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Gate: n.gate, Authority: n.authority, Layout: n.fs.layout,
		Leaver: n.leaver, Reconciler: n.reconciler, Segments: n.fs.segments, Blocks: n.fs.blocks, Refs: n.fs.refs, Files: n.fs.tree,
		FUSE: n.fs.mount, Lost: n.fs.lost, Accounts: n.fs.accounts, Manager: n.job.manager, Mounted: n.fs.mounted.Load,
		Shares: n.shares, UserMount: n.fs.user, Proxy: n.svc.proxy, Names: n.svc.names, Services: n.svc.controller,
		MetricsError: func() error { return n.metrics.Err() }, FailingSchedules: n.svc.schedules.Failing, Loops: n.state.Loops(),
		BackupProblems: n.svc.backups.Problems, HostCertificates: n.svc.certs.Problems, SiteProblems: n.sites.mirrors.Problems,
	})
	n.terminals = n.newTerminals()
	apiserver.Register(n.calls, n.apiConfig())
	api.RegisterOfflineServer(n.calls, n.offlineAPI())
	if d.Role == state.RoleClient {
		n.openRelayClient()
	}
	if n.metrics, err = n.newMetrics(); err != nil {
		return err
	}
	if d.Addr != was.Addr || d.AddrFound != was.AddrFound || !slices.Equal(d.Seeds, was.Seeds) { // later starts keep them
		return save()
	}
	return nil
}

func (n *Node) part(name string) *slog.Logger { return n.cfg.Log.With("part", name) }

// openEndpoints builds the RPC endpoint and the control socket.
func (n *Node) openEndpoints(undo *cleanup) (err error) {
	var servers func() []ids.Node
	if n.file.Role == state.RoleClient {
		servers = func() []ids.Node { return n.tracker.Servers() }
	}
	n.ep, err = rpc.New(rpc.Config{Self: n.id, Cert: n.holder, ListenAddr: members.ListenAddr(n.file.Addr()), Clock: n.cfg.Clock, Log: n.part("rpc"),
		Servers: servers, Patience: func() time.Duration { return n.catalog.Patience() },
		Resolve: func(p ids.Node) []string { return n.addrs.Resolve(p) },
		Found:   func(p ids.Node, addr string) { n.addrs.Hint(p, addr) },
		Allowed: func(p pki.Peer) bool { return n.gate.Allow(p) },
		Permit:  func(p pki.Peer, what string) error { return n.gate.Permit(p, what) }})
	if err != nil {
		return err
	}
	undo.add(func() error { // Run with a context that has ended releases the listener
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		return n.ep.Run(ctx)
	})
	n.ctl, n.calls = socket.New(socket.Config{Path: n.cfg.Socket, Log: n.part("control")}), api.NewServer(0)
	n.ctl.HandleImage()
	n.ctl.HandleHTTP2(n.calls.Serve)
	return nil
}

// openCluster builds the parts for membership and access. It opens no database, because the checks of
// unum up --without need these parts before the replicas are opened.
func (n *Node) openCluster() (err error) {
	n.state = stateclient.New(n.ep, func() []ids.Node { return n.catalog.StorageNodes() }, n.cfg.Clock)
	n.catalog = catalog.New(catalog.Config{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, File: n.file, State: n.state, Changed: n.wake.Notify,
	})
	n.replicas = replicas.New(replicas.Config{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Dir: n.cfg.dir(), RPC: n.ep, State: n.state, Catalog: n.catalog,
		Alive: func(p ids.Node) bool { return n.tracker.Alive(p) }, Changed: n.wake.Notify,
		Machine: n.volumeMachine, Added: n.replicaAdded, Dropping: n.replicaDropping, Deleted: n.volumeDeleted,
	})
	if n.file.Role != state.RoleClient {
		if n.gossip, err = gossip.New(gossip.Config{Self: n.id, Seeds: n.catalog.Peers, RPC: n.ep, Log: n.part("gossip")}); err != nil {
			return err
		}
	}
	n.tracker = members.NewTracker(members.TrackerConfig{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, File: n.file, RPC: n.ep, Gossip: n.gossip, Catalog: n.catalog,
		Replicas: n.replicas, Clock: n.cfg.Clock, Changed: n.wake.Notify,
	})
	if grace := n.cfg.grace(); grace > 0 {
		n.tracker.Grace = grace
	}
	n.addrs = members.NewAddresses(members.AddressesConfig{
		Self: n.id, Hostname: n.cfg.Hostname, Log: n.cfg.Log, File: n.file, RPC: n.ep, Gossip: n.gossip, State: n.state,
		Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Changed: n.wake.Notify,
	})
	n.gate = access.NewGate(access.GateConfig{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Clock: n.cfg.Clock, File: n.file, Holder: n.holder, State: n.state,
		Catalog: n.catalog, Tracker: n.tracker, Keys: n.keys(),
	})
	n.authority = access.NewAuthority(access.AuthorityConfig{
		Self: n.id, Role: n.file.Role, VolumeKey: n.fs.key, Log: n.cfg.Log, Clock: n.cfg.Clock, Dir: n.cfg.dir(), File: n.file,
		Holder: n.holder, RPC: n.ep, State: n.state, Catalog: n.catalog, Tracker: n.tracker, Gate: n.gate, Keys: n.keys(),
	})
	n.cert = access.NewCertificate(access.CertificateConfig{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Clock: n.cfg.Clock, Dir: n.cfg.dir(), Holder: n.holder, RPC: n.ep,
		Catalog: n.catalog, Addresses: n.addrs,
	})
	n.logins = access.NewLogins(access.LoginsConfig{
		Self: n.id, Role: n.file.Role, Log: n.cfg.Log, Dir: n.cfg.dir(), Holder: n.holder, RPC: n.ep, Catalog: n.catalog,
		Tracker: n.tracker,
	})
	n.callers = access.NewCallers(access.CallersConfig{
		Self: n.id, Role: n.file.Role, Clock: n.cfg.Clock, Holder: n.holder, State: n.state, Gate: n.gate, Logins: n.logins, Keys: n.keys(),
	})
	n.fs.layout = volumes.NewLayout(volumes.LayoutConfig{
		Self: n.id, Gossip: n.gossip, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker,
	})
	n.recovery = recovery.New(recovery.Config{
		Self: n.id, Role: n.file.Role, Without: n.cfg.Without, Log: n.cfg.Log, Dir: n.cfg.dir(), File: n.file, Holder: n.holder,
		RPC: n.ep, State: n.state, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs,
		Gate: n.gate, Authority: n.authority, Certificate: n.cert, Forget: n.dropCaches,
		Claims: func() *claimdb.DB { return n.fs.claims },
	})
	return nil
}

// openGroups opens the replicas of a storage node or witness.
func (n *Node) openGroups(undo *cleanup) error {
	witness := n.file.Role == state.RoleWitness
	var machine multiraft.Machine // a witness has none
	if !witness {
		machine = &state.Machine{OnChange: func(uint64) { n.catalog.Refresh(); n.state.NotifyChanged() }, OnInterruption: n.events.interruptions.Add}
	}
	err := n.replicas.Open(multiraft.Config{Log: n.part("raft"), Witness: witness, IsWitness: n.catalog.IsWitness, Tick: n.cfg.tick, Memory: machineMemory(),
		FS: vfs.OnDiskFull(n.cfg.FS, n.ballast.Release), Unknown: func(ids.Group) { n.tracker.Hurry() }}, machine, n.recovery.CheckWithout)
	if err != nil {
		return err
	}
	undo.add(n.replicas.Host().Close)
	n.state.Attach(n.replicas.Host(), n.part("leader"))
	if witness { // it leads only briefly, and sends file system clients on to the next leader
		server.Serve(n.ep, func(ids.Group) *server.Server { return nil })
	} else {
		n.state.Serve(n.gate)
	}
	return nil
}

func (n *Node) apiConfig() apiserver.Config {
	return apiserver.Config{
		Self: n.id, Role: n.file.Role, Build: n.cfg.Build, Settings: n.cfg.Settings, Clock: n.cfg.Clock, File: n.file,
		State: n.state, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Addresses: n.addrs, Logins: n.logins,
		Callers: n.callers, Recoverer: n.recovery, Leaver: n.leaver, Monitor: n.monitor, Blocks: n.fs.blocks, Files: n.fs.tree,
		Lost: n.fs.lost, People: n.fs.people, Accounts: n.fs.accounts, Volumes: n.fs.volumes, Checker: n.fs.checker,
		Home: n.job.home, Scheduler: n.job.scheduler, Balancer: n.job.balancer, Drainer: n.job.drainer, HandOver: n.HandOver, Halter: n.halter,
		Search: n.fs.search, Shares: n.shares, ConsoleLogin: n.console.login, UserMount: n.fs.user,
	}
}

// dropCaches discards what the file system client and the job registry know of a group that a recovery resets.
func (n *Node) dropCaches(g ids.Group) {
	if n.file.Role != state.RoleStore {
		return
	}
	n.fs.blocks.Recovering()
	const why = "the cluster was recovered after the loss of its majority"
	if v, is := g.Volume(); is {
		n.fs.tree.Abandon(v, why)
		n.fs.tx.Interrupt(why)
		return
	}
	n.job.registry.SetRange(0, 0) // the recovered state may lack the grant
	// It may also lack the record of a missed fence, of which a node knows only if its session with the root volume is valid.
	if n.fs.tree.Until() == 0 {
		for _, v := range n.catalog.Volumes().List {
			n.fs.tree.Abandon(v.ID, why)
		}
	}
}

// part is something that runs until its context ends.
type part struct {
	name string
	run  func(ctx context.Context) error
}

// parts lists what runs on this node, in the order of starting.
func (n *Node) parts() []part {
	ps := []part{{"clock", n.followClock}, {"suspend watch", clock.Watch}, {"memory", trim}, {"ballast", n.ballast.Run}, {"metrics", n.metrics.Run}, {"rpc", n.ep.Run}}
	if n.replicas.Host() != nil {
		ps = append(ps, part{partGroups, n.replicas.Host().Run}, part{"gossip", n.gossip.Run}, part{"loads", n.tracker.Exchange().Run}, part{"clocks", n.monitor.WatchClocks})
	}
	ps = append(ps, part{"addresses", n.addrs.Run}, part{"unknown peers", n.gate.Identify}, part{"leave", n.leaver.RunRecord})
	if n.file.Role == state.RoleClient {
		ps = append(ps, n.clientFileParts()...)
	}
	if n.file.Role == state.RoleWitness {
		ps = append(ps, part{"shutdown", n.shutdown.Run})
	} else {
		ps = append(ps, part{"diskcache", n.fs.cache.Run})
	}
	if n.file.Role != state.RoleStore {
		ps = append(ps, part{"discovery", n.seek}, part{"follow", n.tracker.Follow}, part{"reconciler", n.reconciler.Run}, part{"control", n.runControl})
		if n.file.Role == state.RoleClient {
			ps = append(ps, part{"notices", n.terminals.Run})
		}
		return ps
	}
	f, j := &n.fs, &n.job
	return append(ps, []part{
		{"events", n.events.recorder.Run},
		{"disks", n.runDisks}, {"blocks", f.blocks.Run}, {"block hints", f.refs.Run}, {"fences", n.replicas.RunFences}, {"fileserver", f.servers.Run}, {"lostfound", f.lostChanges.Run}, {"shutdown", n.shutdown.Run},
		{"fileclient", f.tree.Run}, {"final flush", n.leaver.RunFlush}, {"compaction", f.tidier.Run}, {"fsck", f.checker.Run}, {"repair speed", f.reliability.Run},
		{"transactions", f.tx.Run}, {"discovery", n.seek}, {"reconciler", n.reconciler.Run}, {"refused peers", n.gate.RunSummaries},
		{"jobs", j.registry.Outbox.Run}, {"load", n.runMeter}, {"idmap", f.people.Run}, {"sites", n.sites.links.Run}, {"remote volumes", n.fs.remote.Run},
		{"control", n.runControl}, {"copies", f.sessions.Run}, {"mount", n.runMount}, {"sockets", f.sockets.Run}, {"watch", f.watch.Run}, {"views", f.views.Run}, {"messages", n.messages.Run},
		{"manager", j.manager.Run}, {"restarter", j.restarter.Run}, {"outages", j.judge.Run}, {"drainer", j.drainer.Run}, {"balancer", j.balancer.Run}, {"power", n.svc.power.Run},
		{"lend", j.owner.Run}, {"guests", n.tendGuests}, {"sleep", n.inhibitSleep}, {"runner", j.runner.Run}, {"queue", j.queue.Run}, {"relay", j.relay.Run},
		{"schedules", n.svc.schedules.Serve}, {"history", n.console.history.Run}, {"console", n.console.server.Run},
		{"certificates", n.svc.certs.Run}, {"https", n.svc.router.Run},
		{"endpoints", n.svc.endpoints.Run}, {"probe", n.svc.probe.Run}, {"names", n.svc.names.Run}, {"proxy", n.svc.proxy.Run},
		{"services", n.svc.controller.Run}, {"observer", n.events.observer.Run}, {"alerts", n.events.alerts.Run}, {"notices", n.terminals.Run},
		{"mirrors", n.sites.mirrors.Run}, {"flock", n.sites.flock.Run},
		{"shares", n.shares.Run}, // stops early, so that a floating address moves while this node still votes
	}...)
}

// Run starts the parts in order, and stops them in reverse when ctx ends or one of them fails. It returns
// ErrLeft if the node has left the cluster.
func (n *Node) Run(ctx context.Context) error {
	syscall.Umask(0) // the kernel has applied the caller's mask already
	favour(n.cfg.Log)
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	n.end = stop
	if err := n.run(ctx, stop, n.parts()); err != nil {
		return err
	}
	if left, _ := n.leaver.Outcome(); left {
		return ErrLeft
	}
	return nil
}

// run runs the parts until ctx ends, which the end of one brings about by stop.
func (n *Node) run(ctx context.Context, stop context.CancelCauseFunc, parts []part) error {
	n.catalog.Refresh()
	type running struct {
		cancel context.CancelFunc
		done   chan struct{}
	}
	var started []running
	var errMu sync.Mutex
	var failed error
	for _, p := range parts {
		pctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		r := running{cancel, make(chan struct{})}
		started = append(started, r)
		go func() {
			defer close(r.done)
			err := p.run(pctx)
			if pctx.Err() != nil {
				return
			}
			if err == nil {
				err = errs.E(errs.Unavailable, "", "", "stopped unexpectedly")
			}
			if p.name == partGroups {
				err = n.cfg.dir().Damaged(datadir.DirGroups, err)
			}
			errMu.Lock()
			failed = errors.Join(failed, errs.Wrap(err, p.name, ""))
			errMu.Unlock()
			stop(err)
		}()
	}
	n.cfg.Log.Info("node started", "addr", n.file.Addr(), "mount", n.cfg.Mount)
	<-ctx.Done()
	n.shutdown.Begin()
	for _, r := range slices.Backward(started) {
		r.cancel()
		<-r.done
	}
	err := n.closeData()
	errMu.Lock()
	defer errMu.Unlock()
	left, leaveErr := n.leaver.Outcome()
	if err = errors.Join(failed, leaveErr, err); err == nil && left {
		if err = offlineapi.SaveUnsent(n.cfg.dir()); err == nil {
			err = n.cfg.dir().Forget()
		}
	}
	return errors.Join(err, n.lock.Close())
}

const partGroups = "groups"

// closeData lets go of the databases and the blocks, when no part runs.
func (n *Node) closeData() (err error) {
	if n.replicas.Host() != nil {
		err = n.replicas.Host().Close()
	}
	if n.fs.segments != nil {
		err = errors.Join(err, n.fs.claims.Close(), n.fs.segments.Close(), n.fs.exports.Close())
	}
	return err
}

// close lets go of the disk, when no part runs.
func (n *Node) close() error { return errors.Join(n.closeData(), n.lock.Close()) }

// followClock keeps a lab's clock at what its file says.
func (n *Node) followClock(ctx context.Context) error {
	if n.cfg.shift == nil {
		<-ctx.Done()
		return nil
	}
	return n.cfg.shift.Follow(ctx, n.cfg.ClockFile, n.cfg.Log.With("part", "clock"))
}

// newMetrics registers what all parts count and makes the endpoint.
func (n *Node) newMetrics() (*metric.Server, error) {
	reg := prometheus.NewRegistry()
	cs := slices.Concat(n.monitor.Collectors(), n.ep.Collectors(), offlineapi.Collectors(n.offlineTree))
	if n.replicas.Host() != nil {
		cs = slices.Concat(cs, n.replicas.Host().Collectors(), n.gossip.Collectors())
	}
	if n.file.Role == state.RoleStore {
		cs = slices.Concat(cs, n.fs.segments.Collectors(), n.fs.blocks.Collectors(), n.fs.servers.Collectors(), n.fs.tree.Collectors(), n.fs.mount.Collectors(), n.job.manager.Collectors(),
			n.fs.tx.Collectors(), n.shares.Collectors(), n.svc.proxy.Collectors(), n.svc.controller.Collectors(), n.svc.power.Collectors(), n.svc.backups.Collectors(),
			n.svc.router.Collectors(), n.svc.certs.Collectors(), n.keysRead())
	}
	if n.file.Role != state.RoleWitness {
		cs = append(cs, n.fs.cache.Collectors()...)
	}
	if n.fs.user != nil {
		cs = append(cs, n.fs.user)
	}
	for _, c := range cs {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return metric.NewServer(n.cfg.Metrics, reg, n.cfg.Log.With("part", "metrics")), nil
}
