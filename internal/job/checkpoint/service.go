// Package checkpoint saves a running job in the shared file system, and resumes a job from such a checkpoint.
//
// A checkpoint is a directory with the images of the job's processes (packages migrate and pagestore) and an
// undo log of the job's later changes to files (package rollback). Store finds and describes checkpoints on any
// node. Service makes and resumes them on the job's node, and reaches the agent only through Job and Config.
//
// Invariants:
//   - The old checkpoint stays valid, with a complete undo log, until the new manifest is in place.
//   - A restore checks everything before it changes a file, so a damaged checkpoint changes nothing.
//   - Files are rolled back only by the node that the cluster state names for the job, and only when no
//     earlier job of the checkpoint can write any more.
//
// Failures: a job continues if its checkpoint fails. If an automatic restore fails for a transient reason,
// another node is tried; otherwise the job ends and its checkpoint is kept.
package checkpoint

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Job is a job of the agent.
type Job interface {
	migrate.Source
	migrate.Target
	// Launch returns the job's launch specification, which must not be changed.
	Launch() *proto.Launch
	// Started reports whether the job's program has been started or restored.
	Started() bool
}

// Config is what New needs.
type Config struct {
	Self     ids.Node
	RPC      proto.RPC
	Registry proto.Registry
	Log      *slog.Logger
	Clock    clock.Clock
	Dir      string // the node's data directory
	Mount    string // the mount point of the shared file system
	Store    *Store // nil: the node has no shared file system
	Migrate  *migrate.Service

	// Running returns a job that runs here, for its owner or root.
	Running func(id ids.Job, uid uint32) (Job, error)
	// Stopping reports whether the daemon is stopping.
	Stopping func() bool
	// Patiently bounds a wait by the patience, or by least if that is longer.
	Patiently func(ctx context.Context, least time.Duration) (context.Context, context.CancelFunc)
	// Gone reports whether a node certainly has no session with the shared file system.
	Gone func(context.Context, ids.Node) bool
	// Stores returns the live storage nodes. It may be nil.
	Stores func() []ids.Node
}

// Service makes and resumes the checkpoints of one node's jobs.
type Service struct {
	cfg     Config
	freezes prometheus.Histogram
}

// New returns the service and registers its handlers.
func New(cfg Config) *Service {
	m := &Service{cfg, metric.Durations("unum_proc_checkpoint_freeze_seconds", "Time that a job was frozen for a checkpoint.")}
	cfg.RPC.Handle(MethodSave, m.handleSave)
	cfg.RPC.Handle(methodFits, m.handleFits)
	return m
}

// Collectors returns the service's metrics.
func (m *Service) Collectors() []prometheus.Collector { return []prometheus.Collector{m.freezes} }
