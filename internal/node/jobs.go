package node

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/outage"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/job/relay"
	"github.com/unum-os/unum/internal/sched/lend"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// jobParts are the parts that run jobs. Only storage nodes have them.
type jobParts struct {
	registry  *dispatch.Registry
	scheduler *dispatch.Scheduler
	manager   *agent.Manager
	addresses *ipam.Allocator
	home      *agent.Home
	meter     *load.Meter
	owner     *lend.Monitor
	balancer  *dispatch.Balancer
	drainer   *dispatch.Drainer
	judge     *outage.Judge
	restarter *dispatch.Restarter
	runner    *dispatch.Runner
	queue     *queueserver.Server
	relay     *relay.Server
}

// openJobs builds them, after openFiles.
func (n *Node) openJobs(*cleanup) (err error) {
	cfg, f, j := n.cfg, &n.fs, &n.job
	j.registry = dispatch.NewRegistry(n.state, n.part("jobs"))
	j.scheduler = dispatch.NewScheduler(dispatch.SchedulerConfig{
		Self: n.id, Gossip: n.gossip, Cluster: n.catalog, Loads: n.tracker.Loads(), Exchange: n.tracker.Exchange(), Resting: n.catalog.Resting,
	})
	shelf := &checkpoint.Store{Files: f.direct, Undo: f.rollback, Mount: cfg.Mount, Settle: f.tree.Settle}
	group := filepath.Join("unum", n.file.Cluster[:8]+"-"+n.id.String())
	n.openAddresses()
	j.manager, err = agent.NewManager(agent.ManagerConfig{Self: n.id, RPC: n.ep, Registry: j.registry, Log: n.part("agent"),
		Dir: cfg.Dir, Output: cfg.output(), Exe: cfg.Exe, Cgroup: group, CgroupParent: cfg.JobsGroup, Socket: cfg.Socket, Clock: cfg.Clock,
		Subnet: cfg.JobSubnet, Addresses: j.addresses, Secrets: n.secretValues, Transactions: n.openTransactions(),
		Accept: j.scheduler.Accept, Events: n.events.recorder, Patience: n.catalog.Patience, Drained: func() bool { return n.catalog.Drained(n.id) },
		ScriptsMove: func(partition string) bool { return dispatch.ScriptsMove(n.state.View(), partition) },
		GPUs:        jobGPUs{j}, SecureRemote: n.fs.remote.SecureJob,
		Allocated: j.registry.Allocated, Fence: n.replicas.FenceJob, Members: n.catalog.StorageNodes, Files: jobFiles{f.tree, f},
		Secure: jobFiles{f.tree, f}.Secure, Session: f.tree.Until, Gone: n.replicas.Sessionless, Stores: n.tracker.LiveStores, Numbers: dispatch.PIDs{State: n.state, Members: n.catalog.Members},
		Published:  jobFiles{f.tree, f}.Published,
		MountState: &agent.MountState{Inherited: f.kept.Inherited(), Died: f.kept.Lost != 0, Up: f.mounted.Load},
		Tree:       jobFiles{f.tree, f}, Mount: cfg.Mount, Shelf: shelf, Views: f.views, Reach: cfg.holdMigration(), People: jobPeople{f.people}})
	if err != nil {
		return err
	}
	f.tree.Authors().Jobs = j.manager.Authors
	j.registry.Recorded = j.manager.Recorded
	n.openOutages()
	n.openHome(shelf)
	j.manager.Register(n.ctl)
	j.meter = load.New(load.Config{Node: n.id, Dir: cfg.Dir, Share: cfg.Share, Resources: cfg.Resources,
		Jobs: filepath.Join("/", cfg.JobsGroup, group), Log: n.part("load")})
	j.owner = lend.NewMonitor(lend.Config{Rule: cfg.Lend, Dir: cfg.Dir, Jobs: group, Clock: cfg.Clock, Log: n.part("lend"),
		Changed: func(reclaimed bool) {
			j.manager.SetReclaimed(reclaimed)
			j.scheduler.SetReclaimed(reclaimed)
		}})
	j.drainer = dispatch.NewDrainer(dispatch.DrainerConfig{
		Self: n.id, Log: n.cfg.Log, RPC: n.ep, State: n.state, Cluster: n.catalog, Manager: n.job.manager, Home: n.job.home,
		Scheduler: n.job.scheduler, Running: n.tracker.Running,
	})
	j.restarter = dispatch.NewRestarter(dispatch.RestarterConfig{
		Self: n.id, Log: n.cfg.Log, State: n.state, Manager: n.job.manager, Home: n.job.home,
	})
	j.runner = dispatch.NewRunner(dispatch.RunnerConfig{
		Self: n.id, Log: n.part("queue"), State: n.state, Manager: j.manager, Host: n.catalog.Hostname, Capacity: j.meter.Capacity,
		Mail: cfg.MailCommand != "",
	})
	n.openQueue(shelf)
	n.openRelayServer()
	n.openBalancer()
	return nil
}

// runMeter samples this node's load, completes each sample and publishes it.
func (n *Node) runMeter(ctx context.Context) error {
	return n.job.meter.Run(ctx, func(l policy.Load) {
		l.Stored = n.fs.space.Stored()
		l.DiskUsed -= min(l.DiskUsed, uint64(n.fs.cache.Size())) // it yields, so it must not affect placement
		n.addDisks(&l)
		n.job.balancer.AddAges(&l)
		n.job.scheduler.Publish(l)
	})
}

// tendGuests keeps guest jobs out of the way of the node's owner.
func (n *Node) tendGuests(ctx context.Context) error {
	n.job.manager.TendGuests(ctx, n.job.home, n.job.scheduler.OthersAvailable)
	return nil
}

// ShutDown drains this node until its daemon runs again. The caller then ends Run.
func (n *Node) ShutDown(ctx context.Context, reason string) error {
	if n.job.drainer == nil {
		return nil
	}
	return n.job.drainer.ShutDown(ctx, reason)
}

// KillJobs kills the jobs that run on this node, except for replicas, and records why.
func (n *Node) KillJobs(why string) {
	if n.job.manager != nil {
		n.job.manager.RefuseJobs()
		n.job.manager.KillJobs(why)
	}
}

// jobPeople is proto.People.
type jobPeople struct{ *idmapfs.Ledger }

func (p jobPeople) Of(n ids.Node) idmap.Map { return p.Roll().Of(n) }

// holdLook is how often a move that is held looks whether it still is.
const holdLook = 5 * time.Millisecond

// holdMigration returns what lets a lab hold moves at a step, so that a fault can meet them there; nil
// outside a lab. While the file beside its clock's, with .hold, names the step, a move waits
// there, and the one with .held names it too.
func (c *Config) holdMigration() func(migrate.Step) {
	if c.ClockFile == "" {
		return nil
	}
	return func(s migrate.Step) {
		for told := false; ; told = true {
			if b, _ := os.ReadFile(c.ClockFile + ".hold"); strings.TrimSpace(string(b)) != string(s) {
				return
			}
			if !told {
				os.WriteFile(c.ClockFile+".held", []byte(s), 0o644)
			}
			time.Sleep(holdLook)
		}
	}
}

const (
	// outputSpare is how much of the disk stays free of what detached jobs print, in bytes:
	// well over what users' writes leave free (package client), so that jobs which print
	// without end cannot keep anybody from writing to the tree.
	outputSpare = 256 << 20
	// outputPart is the part of the disk that one stream of a job has at most.
	outputPart = 32
)

// output says how much is kept of what detached jobs print.
func (c *Config) output() logs.Bound {
	b := logs.Bound{Most: c.JobOutput, Spare: outputSpare}
	if u, err := c.FS.GetDiskUsage(c.Dir); err == nil {
		b.Most = min(b.Most, int64(min(u.TotalBytes, 1<<62))/outputPart)
	}
	return b
}
