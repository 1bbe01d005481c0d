package node

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/restarts"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/gpu"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/imageserver"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobfiles"
	"github.com/unum-os/unum/internal/job/outage"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/job/relay"
	"github.com/unum-os/unum/internal/job/txserver"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/consent"
	"github.com/unum-os/unum/internal/sched/lend"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sched/queue"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/site/jobs"
	"github.com/unum-os/unum/internal/sys/logind"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// jobParts run jobs on a server node.
type jobParts struct {
	*memberParts
	fs    *fileParts
	mount *mountParts

	files     *jobfiles.Files
	registry  *dispatch.Registry
	scheduler *dispatch.Scheduler
	manager   *agent.Manager
	addresses *ipam.Allocator
	home      *home.Home
	meter     *load.Meter
	lending   *lend.Monitor
	balancer  *dispatch.Balancer
	drainer   *dispatch.Drainer
	restarts  *restarts.Board
	judge     *outage.Judge
	restarter *dispatch.Restarter
	runner    *dispatch.Runner
	queue     *queueserver.Server
	relay     *relay.Server
	abroad    *jobs.Service // runs queued jobs at other sites
}

// jobHooks are the calls from the jobParts up to the features and to the node itself.
type jobHooks struct {
	events   *events.Recorder
	secrets  func(owner uint32, names []string) (map[string][]byte, error)
	crowding func(service string, job ids.Job) map[ids.Node]int
	held     func(service string, job ids.Job) bool
	heirs    func(ctx context.Context, current bool) (container.Heirs, error)
	notify   func(ctx context.Context, uid uint32, key, text string) error
	leaving  func() bool
}

func (j *jobParts) open(above jobHooks) (err error) {
	cfg, f := j.cfg, j.fs
	j.files = &jobfiles.Files{Tree: f.tree, Remote: f.remote, Rollback: f.rollback, Catalog: j.catalog}
	j.registry = dispatch.NewRegistry(j.state, j.log("jobs"))
	j.scheduler = dispatch.NewScheduler(dispatch.SchedulerConfig{
		Self: j.id, Gossip: j.gossip, Cluster: j.catalog, Loads: j.tracker.Loads(), Exchange: j.tracker.Exchange(), Resting: j.catalog.Resting,
	})
	shelf := &checkpoint.Store{Files: f.direct, Undo: f.rollback, Mount: cfg.Mount, Settle: f.tree.Settle}
	group := filepath.Join("unum", j.file.Cluster[:8]+"-"+j.id.String())
	j.addresses = ipam.New(ipam.Config{Self: j.id, State: j.state, RPC: j.ep, Reserved: servicestate.WithAddress,
		Has: func(id ids.Job) bool { return j.manager == nil || j.manager.MayHave(id) }})
	j.restarts = restarts.New(restarts.Config{Self: j.id, State: j.state, Log: j.log("restarts")})
	j.manager, err = agent.NewManager(agent.ManagerConfig{Self: j.id, RPC: j.ep, Registry: j.registry, Log: j.log("agent"),
		Dir: cfg.Dir, Output: cfg.output(), Exe: cfg.Exe, Cgroup: group, CgroupParent: cfg.JobsGroup, Socket: cfg.Socket, Clock: cfg.Clock,
		Subnet: cfg.JobSubnet, Addresses: j.addresses, Secrets: above.secrets, Heirs: above.heirs, Transactions: j.openTransactions(),
		Accept: j.scheduler.Accept, Events: above.events, Patience: j.catalog.Patience, Drained: func() bool { return j.catalog.Drained(j.id) },
		MoveSettings: j.moveSettings,
		GPUs:         jobGPUs{j}, SecureRemote: j.fs.remote.SecureJob,
		Allocated: j.registry.Allocated, Fence: j.fenceJob, FenceSteps: j.replicas.FenceJob, Members: j.catalog.StorageNodes, Files: j.files,
		Secure: j.files.Secure, Session: f.tree.Until, Gone: j.sessionless, Stores: j.tracker.LiveStores, Numbers: dispatch.PIDs{State: j.state, Members: j.catalog.Members},
		Published:  j.files.Published,
		MountState: &agent.MountState{Inherited: f.kept.Inherited(), Died: f.kept.Lost != 0, Up: j.mount.mounted.Load},
		Tree:       j.files, Mount: cfg.Mount, Shelf: shelf, Views: j.mount.views, Reach: cfg.holdMigration(), People: jobPeople{f.people}})
	if err != nil {
		return err
	}
	f.tree.Authors().Jobs = j.manager.Authors
	j.registry.Recorded = j.manager.Recorded
	j.judge = &outage.Judge{Log: j.log("outage"), Clock: cfg.Clock, State: j.state, Watcher: outage.NewWatcher(j.watchedMembers()),
		Registry: j.registry, Known: j.catalog.Known, Alive: j.tracker.Alive, Fence: j.fenceJob,
		Queue: func() (*queue.Inputs, error) { return j.queue.Inputs() }}
	j.openHome(shelf, above)
	j.manager.Register(j.ctl)
	j.meter = load.New(load.Config{Node: j.id, Dir: cfg.Dir, Share: cfg.Share, Resources: cfg.Resources,
		WholeGPUs: func() uint32 { return gpu.Find("/").Offered() }, Jobs: filepath.Join("/", cfg.JobsGroup, group), Log: j.log("load")})
	j.lending = lend.NewMonitor(lend.Config{Rule: cfg.Lend, Dir: cfg.Dir, Jobs: group, Clock: cfg.Clock, Log: j.log("lend"),
		Changed: func(reclaimed bool) {
			j.manager.SetReclaimed(reclaimed)
			j.scheduler.SetReclaimed(reclaimed)
		}})
	j.drainer = dispatch.NewDrainer(dispatch.DrainerConfig{
		Self: j.id, Log: j.cfg.Log, RPC: j.ep, State: j.state, Cluster: j.catalog, Manager: j.manager, Home: j.home,
		Scheduler: j.scheduler, Running: j.tracker.Running,
	})
	j.restarter = dispatch.NewRestarter(dispatch.RestarterConfig{
		Self: j.id, Log: j.cfg.Log, State: j.state, Manager: j.manager, Home: j.home,
	})
	j.runner = dispatch.NewRunner(dispatch.RunnerConfig{
		Self: j.id, Log: j.log("queue"), State: j.state, Manager: j.manager, Host: j.catalog.QueueName, Capacity: j.meter.Capacity,
		Mail: cfg.MailCommand != "",
	})
	j.openQueue(shelf, above)
	j.relay = relay.NewServer(relay.ServerConfig{
		State: j.state, People: jobPeople{j.fs.people}, Home: j.home, Control: j.ctl, Refuse: j.gate.Refuse,
		Verify: j.gate.Verify, Revoked: j.keys().Check,
	})
	j.ep.HandleStream(jobstate.RelayService, j.relay.Serve)
	j.balancer = dispatch.NewBalancer(dispatch.BalancerConfig{
		Self: j.id, Started: j.tracker.Started, Log: j.cfg.Log, RPC: j.ep, State: j.state, Cluster: j.catalog,
		Loads: j.tracker.Loads(), Manager: j.manager, Home: j.home, Scheduler: j.scheduler,
		Settings: j.moveSettings, Queue: j.queue, Reads: j.mount.disks.Reads(), Leases: &j.fs.contention, Leaving: above.leaving,
	})
	j.abroad = jobs.New(jobs.Config{Log: j.log("flock"), Mount: cfg.Mount, RPC: j.ep, State: j.state, Catalog: j.catalog, Sites: f.store.links,
		Queue: j.queue, Home: j.home, Files: f.tree, UserName: f.siteUsers().Name})
	j.queue.SetSites(j.abroad)
	return nil
}

// uptimeWait bounds the request for a node's uptime, because a node that has just died must not delay a failover.
const uptimeWait = time.Second

// uptimeOf implements home.Config.Uptime.
func (j *jobParts) uptimeOf(ctx context.Context, n ids.Node) (time.Duration, bool) {
	if !j.tracker.Alive(n) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, uptimeWait)
	defer cancel()
	var report members.Report
	_, err := j.ep.Call(ctx, n, members.MethodReport, nil, nil, &report)
	return time.Duration(report.UptimeNs), err == nil
}

func (j *jobParts) moveSettings() consent.Settings {
	return queueserver.MoveSettings(j.state.View())
}

// openHome builds the part that starts this node's users' jobs.
func (j *jobParts) openHome(shelf *checkpoint.Store, above jobHooks) {
	cfg, f := j.cfg, j.fs
	j.home = home.New(home.Config{Self: j.id, RPC: j.ep, Registry: j.registry, Log: j.log("home"), Place: j.scheduler.Place,
		Resolve: j.catalog.ByName, Members: j.tracker.Running, Host: j.catalog.Hostname, Explain: dispatch.Explain, Shelf: shelf, Sockets: j.mount.sockets,
		Here: j.manager.LocalJobs(), Outages: j.judge, Clock: cfg.Clock, People: jobPeople{f.people}, Admit: j.registry.Admit, Patience: j.catalog.Patience, Degraded: j.lacksLoads,
		Crowding: above.crowding, Held: above.held, Uptime: j.uptimeOf,
		KeepRoom: func(ctx context.Context, job ids.Job, to ids.Node) (func(error), error) {
			return j.queue.KeepRoom(ctx, job, to)
		},
		NoRoom:   func(ctx context.Context, job ids.Job) []ids.Node { return j.queue.NoRoom(ctx, job) },
		RunsJobs: func(p ids.Node) bool { return p == j.id || j.catalog.Known()[p].Role == state.RoleStore }})
	j.judge.Home = j.home
	j.home.Register(j.ctl)
}

// openQueue builds the server of the batch queue.
func (j *jobParts) openQueue(shelf *checkpoint.Store, above jobHooks) {
	cfg, f := j.cfg, j.fs
	j.queue = queueserver.New(queueserver.Config{
		Self: j.id, Log: j.log("queue"), Clock: cfg.Clock, RPC: j.ep, State: j.state, Cluster: j.catalog, Scheduler: j.scheduler,
		Registry: j.registry, Home: j.home, Files: shelf, Resolve: j.catalog.ByName, Name: j.catalog.QueueName, Down: j.isDown, People: f.people.Map,
		RequireAdmin: j.callers.RequireAdmin, Secure: j.files.SecureForSubmission, CheckSecrets: secret.Check,
		DoAsCaller: j.callers.Do, MailCommand: strings.Fields(cfg.MailCommand), Notify: above.notify, MayShow: j.mayShowOutput,
	})
	j.queue.Register(j.calls)
	api.RegisterProcessesServer(j.calls, j.home.ProcessesAPI())
	api.RegisterImagesServer(j.calls, &imageserver.Server{State: j.state, Home: j.home})
}

// openTransactions builds the daemon's side of unum tx.
func (j *jobParts) openTransactions() *txserver.Server {
	f := j.fs
	s := txserver.New(txserver.Config{Engine: f.store.tx, Lost: f.store.lost, Mount: j.cfg.Mount, Log: j.log("tx"),
		Self: j.id, RPC: j.ep, Resolve: j.catalog.ByName,
		Place: j.scheduler.PlaceApart,
		View:  txfs.Config{Used: f.rollback.Used, StatFS: f.tree.StatFS, Patience: j.filePatience},
		Local: func(view vfs.Tree) vfs.Tree { return f.people.Local(sockets.Guard(view, j.mount.sockets.Live)) }})
	api.RegisterTransactionsServer(j.calls, s)
	j.ctl.Admit = s.Admit
	return s
}

func (j *jobParts) watchedMembers() outage.Members {
	return outage.Members{Self: j.id, RPC: j.ep, State: j.state, Catalog: j.catalog, Replicas: j.replicas, Tracker: j.tracker, Restarts: j.restarts}
}

// fenceJob reports whether a job's incarnations on a node have stopped running and can commit no more changes.
func (j *jobParts) fenceJob(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	return j.restarts.Outlast(ctx, n, func() bool { return j.replicas.FenceJob(ctx, n, job, upTo) })
}

// sessionless is fenceJob for all jobs of a node.
func (j *jobParts) sessionless(ctx context.Context, n ids.Node) bool {
	return j.restarts.Outlast(ctx, n, func() bool { return j.replicas.Sessionless(ctx, n) })
}

func (j *jobParts) mayShowOutput(ctx context.Context, cwd func() (string, error)) error {
	return j.dataPolicy().CheckOutput(ctx, func() (ids.Volume, error) {
		dir, err := cwd()
		if err != nil {
			return 0, err
		}
		return j.abroad.VolumeAt(ctx, dir)
	})
}

// lacksLoads reports whether the scheduler knows no load of a node that should take jobs.
func (j *jobParts) lacksLoads() bool {
	loads := j.tracker.Loads().Snapshot(clock.Now())
	return slices.ContainsFunc(j.catalog.Members(), func(m state.Member) bool {
		return m.Role == state.RoleStore && m.State == state.Active && !j.catalog.Resting(m.ID) && !j.catalog.Drained(m.ID) &&
			!slices.ContainsFunc(loads, func(l policy.Load) bool { return l.Node == m.ID })
	})
}

// unheardLimit is how long after this daemon's start a node that it has never heard from counts as dead for the queue.
const unheardLimit = 30 * time.Second

func (j *jobParts) isDown(p ids.Node) bool {
	return j.tracker.Down(p) || !j.tracker.Alive(p) && j.tracker.Uptime() > unheardLimit
}

// runsReplicas reports whether a node is alive and, as far as this one knows, has not frozen its jobs.
func (j *jobParts) runsReplicas(p ids.Node) bool {
	return j.tracker.Alive(p) && !j.judge.Lapsed(p) && (p != j.id || j.fs.tree.Until() != 0)
}

// runMeter samples this node's load, completes each sample and publishes it.
func (j *jobParts) runMeter(ctx context.Context) error {
	return j.meter.Run(ctx, func(l policy.Load) {
		l.Stored = j.fs.store.space.Stored()
		l.DiskUsed -= min(l.DiskUsed, uint64(j.cache.Size())) // it yields, so it must not affect placement
		volumes.AddExtraDisks(&l, j.fs.store.segments)
		j.balancer.AddAges(&l)
		j.scheduler.Publish(l)
	})
}

// yieldToOwner keeps the jobs of other nodes out of the way of the node's owner.
func (j *jobParts) yieldToOwner(ctx context.Context) error {
	j.manager.YieldToOwner(ctx, j.home.MoveAway, j.scheduler.OthersAvailable)
	return nil
}

// inhibitSleep keeps the machine awake under the jobs of other nodes, and flushes its changes before it suspends. It leaves
// dirty mapped pages alone: a thread that waits in the mount for an absent cluster would make the suspend fail.
func (j *jobParts) inhibitSleep(ctx context.Context) error {
	return logind.Run(ctx, logind.Config{Log: j.log("sleep"), Pause: j.mount.fuse.PauseSync,
		Busy: func() string {
			if j.manager.HasBorrowingJobs() {
				return "Jobs of the cluster are running"
			}
			if len(j.mount.borrowers()) > 0 {
				return "Jobs on other nodes are using this machine's files"
			}
			return ""
		},
		BeforeSleep: func(ctx context.Context) error {
			remote := make(chan error, 1) // a stalled volume must not use up the time of the others
			go func() { remote <- j.fs.remote.Flush(ctx) }()
			return errors.Join(j.fs.tree.Settle(ctx), <-remote)
		}})
}

// jobPeople is proto.People.
type jobPeople struct{ *idmapfs.Ledger }

func (p jobPeople) Of(n ids.Node) idmap.Map { return p.Roll().Of(n) }

// jobGPUs implements agent.GPUSource with the queue's runner, which is built after the manager.
type jobGPUs struct{ job *jobParts }

func (g jobGPUs) HasGPUs() bool { return g.job.runner.HasGPUs() }

func (g jobGPUs) GPUsOf(ctx context.Context, job ids.Job, uid uint32) ([]uint32, error) {
	return g.job.runner.GPUsOf(ctx, job, uid)
}
