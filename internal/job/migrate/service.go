// Package migrate moves a running job to another node. It also provides the Dump and Restore of a job's
// processes that checkpoints use. docs/internals/migration.md describes the protocol.
//
// The package reaches the agent only through Node and the job interfaces in this file, and a job's processes
// only through driver.Migratable or driver.Live.
//
// Invariants:
//   - A job never runs on two nodes. Until the source sends Yours it may resume the job at will. After that,
//     only the cluster state says which node owns the job.
//   - Signals and input that arrive while a job is frozen reach it in order, wherever it continues.
//   - A job takes part in one migration or checkpoint at a time.
//
// Lock order: Handover.mu comes before the agent's lock of the job.
//
// Failures: before the handover, the job resumes on the source. After it, the source keeps its frozen copy
// until the job runs on the target, and takes the job back if it has certainly not run there (claim.go). The shim
// keeps the job frozen meanwhile, even across a restart of the daemon.
package migrate

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// Node is the agent of this node.
type Node interface {
	// Running returns a job that runs here, for its owner or root. Class Stale: it is moving or has moved.
	Running(id ids.Job, uid uint32) (Source, error)
	// Find returns a job that has processes here, or nil.
	Find(id ids.Job) Source
	// Admit admits a job that is about to arrive, with the given status. The context ends with the daemon.
	Admit(l proto.Launch, r jobstate.Job, status string) (Arrival, context.Context, error)
	// AdmitLive is Admit for a driver.Live task, which gets this node's IDs of its user.
	AdmitLive(l proto.Launch, r jobstate.Job, status string) (Arrival, context.Context, error)
	// Remember keeps the record of a job that has ended here, for queries.
	Remember(jobstate.Job)
}

// Job is a job of the agent.
type Job interface {
	Record() jobstate.Job
	// Update changes the record. f must not block.
	Update(f func(*jobstate.Job))
	Handover() *Handover
	// Task returns nil if the job's driver can neither dump nor restore it.
	Task() driver.Migratable
	// Live returns nil unless the job's task transfers its own state.
	Live() driver.Live
	// View returns the files of another node that the job uses as its root, or nil.
	View() *hostfs.View
	// Network returns the job's own network, or nil. OpenNetwork lets its traffic pass, within the job's lease.
	Network() *jobnet.Network
	OpenNetwork()
	// Flush makes the job's writes durable.
	Flush(context.Context) error
	// Kill kills the job. The first reason that is not nil becomes the result of Killed.
	Kill(why *proto.Ending)
	Killed() *proto.Ending
	// Note returns what an attached task keeps for the next daemon.
	Note() []byte
}

// Source is a job that can be dumped, and can leave this node.
type Source interface {
	Job
	Launch() *proto.Launch
	// Hold keeps the agent from stopping until release is called, and fails if it is stopping. The context
	// ends with the job or the daemon.
	Hold() (ctx context.Context, release func(), ok bool)
	// Times returns when the job began on this node, when it times out (0: never), and its whole time limit.
	Times() (began, timeout clock.Instant, limit time.Duration)
	// RecordMemoryKill notes in the record that the job's memory limit has killed a process, so that the job fails
	// wherever it ends. It reports false if the job is being ended for that.
	RecordMemoryKill() bool
	// Batch returns what remains to be done of the job's proto.Launch.Batch, or nil.
	Batch() *proto.Batch
	// Suspended reports whether the queue has frozen the job. That cannot begin during a checkpoint or migration.
	Suspended() bool
	// Signal signals the job's task on this node.
	Signal(jobapi.Tell) error
	// Offer records in the cluster state which node may take the job.
	Offer(context.Context, jobstate.Offer) error
	// Save stores the job's record for the next daemon.
	Save()
	// MovedTo ends the job on this node, because it continues as r says.
	MovedTo(r *jobstate.Job)
	// Left is closed when the agent has released the job.
	Left() <-chan struct{}
}

// Target is a job that is restored on this node.
type Target interface {
	Job
	// Create creates the job's task, and Expect prepares it for the restore.
	Create() error
	Expect(terminal int) error
	// Resuming starts the job's time limit (0: none) just before it runs, and returns the end of its lease.
	Resuming(left time.Duration) clock.Instant
	// Destroy removes a task whose restore has failed.
	Destroy()
}

// Arrival is a Target that comes from another node. Either Run or Leave must be called.
type Arrival interface {
	Target
	// MakeDir creates the directory of a detached job.
	MakeDir() error
	// Lease obtains the lease that the job needs in order to be recorded on this node.
	Lease() error
	// Lapsed reports whether that lease has ended, so that the job may have been restarted elsewhere.
	Lapsed() bool
	// Patience returns how long the job waits for an unreachable node.
	Patience() time.Duration
	// Offer is that of Source.
	Offer(context.Context, jobstate.Offer) error
	// StartIncoming replaces Create and Expect for a driver.Live task. It renews the task's lease until stop is
	// called, which the caller does even after an error.
	StartIncoming(ctx context.Context, incoming []byte) (stop func(), err error)
	// Run has the agent supervise the job, which now runs.
	Run()
	// Leave has the agent release the job.
	Leave()
}

// UndoLogs tracks the changes that jobs with checkpoints make to files.
type UndoLogs interface {
	// Logs returns the undo logs of a job's checkpoints.
	Logs(ids.Job) []ids.Inode
	// Follow records the changes of a job, whose task has that PID, in the logs.
	Follow(id ids.Job, pid int, logs []ids.Inode, holds *inspect.Survey) error
}

// Config is what New needs.
type Config struct {
	Self     ids.Node
	Node     Node
	RPC      proto.RPC
	Registry proto.Registry
	People   proto.People
	Log      *slog.Logger
	Clock    clock.Clock
	Dir      string // the node's data directory

	Tree  Tree   // the shared file system; nil: there is none
	Mount string // its mount point
	Undo  UndoLogs

	ViewsDir string // where other nodes' files are mounted

	Accept     func(jobstate.Demand) error // admission by load; nil accepts every job
	OtherRoots bool                        // jobs here can use the files of other nodes
	ScratchTag string                      // distinguishes this node's temporary files from those of nodes with the same /tmp
	GiveUp     <-chan struct{}             // closed when a stopping daemon waits no longer
	Reach      func(Step)                  // if set, is called at each step, which waits for it
}

// Service performs the migrations to and from one node.
type Service struct {
	cfg      Config
	criu     criu.Machine
	sums     inspect.Sums
	reserved reservations

	freezes  prometheus.Histogram
	failures atomic.Uint64
}

// New returns the service and registers its handlers.
func New(cfg Config) *Service {
	m := &Service{cfg: cfg, freezes: metric.Durations("unum_proc_move_freeze_seconds", "Time that a job was frozen while it migrated away from this node.")}
	cfg.RPC.HandleStream(streamMove, m.serveMove)
	cfg.RPC.HandleStream(streamPages, m.servePages)
	cfg.RPC.Handle(MethodMigrate, m.handleMigrate)
	cfg.RPC.Handle(methodDevice, m.handleDevice)
	return m
}

// Collectors returns the service's metrics.
func (m *Service) Collectors() []prometheus.Collector {
	return []prometheus.Collector{m.freezes, metric.Counter("unum_proc_moves_failed_total", "Migrations away from this node that were refused or failed.", &m.failures)}
}

// Usable returns an error if CRIU does not work on this node.
func (m *Service) Usable(ctx context.Context) error {
	_, err := m.criu.Abilities(ctx)
	return err
}

// Fits returns an error if a dumped job cannot be restored on this node. With admit, the node's load counts too.
func (m *Service) Fits(ctx context.Context, p *Proposal, admit bool) error {
	_, err := m.check(ctx, p, admit)
	return err
}

// ErrDriver says that a job's task is not driver.Migratable.
var ErrDriver = errs.E(errs.NotSupported, "", "", "its driver supports neither migration nor checkpoints")

// ErrSuspended says that a job cannot be dumped, because CRIU would wait for its frozen processes.
var ErrSuspended = errs.E(errs.NotSupported, "", "", "it is frozen by the queue or for its node's owner")

// ErrSecrets says that a job is never dumped. A checkpoint would take its secrets into snapshots and backups.
var ErrSecrets = errs.E(errs.NotSupported, "", "", "it has secrets, which must not leave its node's memory")

// ErrTransaction says that a job belongs to unum tx.
var ErrTransaction = errs.E(errs.NotSupported, "", "", "it runs in a transaction, which exists only on its node")

// immobile returns why the queue, a service, a transaction, a suspension or its secrets do not let a job migrate, or nil.
func immobile(j Source) error {
	if j.Record().Local.HasSecrets {
		return ErrSecrets
	}
	if j.Record().Local.InTransaction {
		return ErrTransaction
	}
	if why := j.Record().Local.Immobile; why != "" {
		return errs.E(errs.NotSupported, "", "", "%s", why)
	}
	if err := checkMounts(j.Record().Local.Root); err != nil {
		return err
	}
	if b := j.Batch(); b != nil && b.Immobile != "" {
		return errs.E(errs.NotSupported, "", "", "%s", b.Immobile)
	}
	if r := j.Record().Local.Replica; r.Replaced() {
		return errs.E(errs.NotSupported, "", "", "it is a replica of service %s, which replaces its replicas instead of moving them", r.Service)
	}
	if j.Suspended() {
		return ErrSuspended
	}
	return nil
}

// Obstacle says why a job cannot move to any node, or returns "". The survey is empty if none was taken. Only
// with walk does it look through the temporary files, which is slow and visible to a job that watches them.
func (m *Service) Obstacle(j Source, walk bool) (why string, _ inspect.Survey) {
	return m.obstacle(m.NewDump(j, nil), walk)
}

func (m *Service) obstacle(d *Dump, walk bool) (why string, _ inspect.Survey) {
	j := d.j
	if taskOf(j) == nil {
		return errs.Line(ErrDriver), inspect.Survey{}
	}
	if h := j.Handover(); h.Busy() || taskOf(j).PID() == 0 { // a checkpoint in progress shows no obstacle
		return h.Status(), inspect.Survey{}
	}
	if r := j.Record(); proto.IsWorker(&r) {
		return errs.Line(errWorker), inspect.Survey{}
	}
	if err := immobile(j); err != nil {
		return errs.Line(err), inspect.Survey{}
	}
	if j.Live() != nil {
		return "", inspect.Survey{}
	}
	_, err := criu.Find()
	if err != nil {
		return fmt.Sprintf("node %v: %s", m.cfg.Self, errs.Line(err)), inspect.Survey{}
	}
	var holds *inspect.Survey
	d.lends = true
	if d.job, err = d.task.Locate(); err == nil {
		holds, err = d.survey(false)
	}
	if err == nil {
		_, err = nameless(holds)
	}
	if err == nil && walk {
		_, err = d.scratch(holds).Size()
	}
	if err != nil {
		return errs.Line(err), inspect.Survey{}
	}
	return "", *holds
}
