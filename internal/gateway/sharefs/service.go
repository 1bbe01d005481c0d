package sharefs

import (
	"context"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Config is what a Service needs.
type Config struct {
	// Files is the node's file system, above the layers that must see every reader and writer.
	Files *inproc.Tree
	// Client is the cache below Files.
	Client *client.Tree
	// Snapshots configures the Service's own snapshot.Tree, which needs no Memory.
	Snapshots snapshot.Config
	// MountEntry returns the directory on which a volume is mounted, or 0 if that is unknown.
	MountEntry func(ids.Volume) ids.Inode
}

// Service gives a node's gateways access to the file system.
type Service struct {
	cfg       Config
	snapshots *snapshot.Tree
	past      *inproc.Tree // on snapshots
	instance  uint64       // random for each process
	indexes   indexCache
	domains   domains
}

// New returns a Service. It starts nothing.
func New(cfg Config) *Service {
	snapshots := snapshot.New(cfg.Snapshots)
	return &Service{cfg: cfg, snapshots: snapshots, past: inproc.New(snapshots), instance: rand.Uint64()}
}

// Resolve returns the directory at a path below the mount's root, if who may search the directories above it. A
// symbolic link in the path is class Invalid. The directory is durable when Resolve returns.
func (s *Service) Resolve(ctx context.Context, who inproc.Who, where string) (ID, error) {
	if first, _, _ := strings.Cut(path.Clean("/" + where)[1:], "/"); hidden(ID{Inode: ids.RootInode}, first) {
		return ID{}, errs.E(errs.Invalid, "find", where, "the cluster's status files cannot be shared")
	}
	began := clock.Now()
	a, err := s.cfg.Files.Walk(ctx, who, where)
	if err != nil {
		return ID{}, err
	}
	f := liveFile(a)
	if err = needDir(f); err == nil { // other nodes cannot find a pending directory by its ID
		err = s.cfg.Client.SecureVolume(ctx, a.Ino.Volume(), began)
	}
	return f.ID, errs.Wrap(err, "find", where)
}

// Verifier changes whenever writes that were not synced may have been lost, and differs between nodes. A caller
// reads it before a write and after a Sync: the write is durable if both values are equal.
func (s *Service) Verifier() uint64 { return s.instance + s.cfg.Client.Losses() }

// Options describe a share.
type Options struct {
	Root     ID // a result of Resolve
	ReadOnly bool
	// HandleKey signs handles and keys cookies. It differs for each share and is the same on all nodes.
	HandleKey [32]byte
	// Snapshots makes .snapshot available in the share's root and in the roots of the volumes below it. The
	// name is never listed.
	Snapshots bool
	// Allows may refuse a volume, of which only the root's attributes are then visible. It may be nil.
	Allows func(ids.Volume) error
}

// FS is the directory tree of a share.
type FS struct {
	service *Service
	Options
}

// Open returns a share's tree. It does no I/O.
func (s *Service) Open(o Options) *FS { return &FS{service: s, Options: o} }

// View is an FS with the rights of one user. It is safe for concurrent use, and should last for one request:
// after one of its changes was lost, its Sync always fails.
type View struct {
	fs      *FS
	who     inproc.Who
	files   *inproc.Tree  // acts as who
	umask   Umask         // may be nil
	changed *atomic.Int64 // the clock.Instant before its first change, or 0
}

// As returns a user's view, without a umask. It does no I/O.
func (fs *FS) As(who inproc.Who) *View {
	return &View{fs: fs, who: who, changed: new(atomic.Int64),
		files: fs.service.cfg.Files.As(vfs.Request{Uid: who.UID, Gid: who.GID, Groups: who.Groups})}
}
