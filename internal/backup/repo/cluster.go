package repo

import (
	"context"
	"io"

	"github.com/unum-os/unum/internal/fs/archive"
)

// Cluster is what Create backs up.
type Cluster interface {
	// ID distinguishes the cluster from all others, including one that was restored from its backup.
	ID() string
	// Capture takes a snapshot of every volume under one name, and exports the definitions.
	Capture(ctx context.Context, snapshot string, secrets bool) (*Capture, error)
	// Snapshots lists those of all volumes.
	Snapshots(ctx context.Context) ([]Snapshot, error)
	// DeleteSnapshot deletes one.
	DeleteSnapshot(ctx context.Context, volume, name string) error
	// Send returns the archive of a snapshot, which is incremental unless since is empty. It ends with ctx.
	// If omit is set, a full archive leaves out what cannot be read, and calls omit with each path before it ends.
	Send(ctx context.Context, volume, snapshot, since string, omit func(path string)) io.Reader
}

// Capture is a cluster at one moment.
type Capture struct {
	Mount       string
	Snapshots   []Snapshot
	Paths       map[uint32]string // of the volumes' mount points, relative to Mount
	Definitions []byte
	Skipped     []uint32 // volumes without a snapshot, because they are lost or not created yet
	Lost        []Volume // those of Skipped that were mounted; Path is empty if it is unknown
}

// Snapshot is a snapshot of a volume.
type Snapshot struct {
	archive.Snapshot
	Volume       string
	Number       uint32 // the volume's
	Files, Bytes uint64
}
