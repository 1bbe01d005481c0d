package sockets

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxUserConnections bounds one user's connections from and to other nodes. Each takes two descriptors and about 100 KiB.
	maxUserConnections = 512
	// maxConnections bounds those of all users.
	maxConnections = 4096
	// minSilence is the least time for which a node must be unresponsive before its sockets are stale. It covers a
	// restart of the daemon.
	minSilence = 15 * time.Second
	// pausePoll is how often Pause, and a bridge that it holds up, check whether they can continue.
	pausePoll = 5 * time.Millisecond
	// warnEvery is how often the log explains a failed connection, at most.
	warnEvery = time.Second
)

// Kernel is the node's mount, a fusefs.Mount.
type Kernel interface {
	Ready() <-chan struct{}
	Bind(fd int, ino ids.Inode) error
	OpenPath(ino ids.Inode) (int, error)
}

// Accounts maps user and group IDs. It is an idmapfs.Ledger.
type Accounts interface {
	Map() idmap.Map
	Sure(ctx context.Context, local func(idmap.Map) idmap.IDs) (idmap.Map, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	RPC      *rpc.Endpoint
	Files    *inproc.Tree // with private attributes and cluster IDs
	Accounts Accounts
	// Gone reports whether a node has left the cluster, or has been unresponsive for at least the given time.
	Gone     func(n ids.Node, silence time.Duration) bool
	Patience func() time.Duration
	// JobState reads this node's copy of the cluster state. It returns class NotFound for a job without a record.
	JobState func(ids.Job) (jobstate.State, error)
	// Committed returns an inode's attributes without acquiring a lease.
	Committed func(context.Context, ids.Inode) (meta.Attr, error)
	Log       *slog.Logger
}

// Service keeps a node's bridges, and connects other nodes to its servers.
type Service struct {
	cfg    Config
	kernel atomic.Pointer[Kernel]
	ctx    context.Context // ends with Run
	stop   context.CancelFunc
	warned atomic.Int64 // a clock.Instant

	paused  atomic.Bool
	inMount atomic.Int32 // threads between enterMount and leaveMount

	mu          sync.Mutex
	origins     map[fileID]origin
	bridges     map[ids.Inode]*bridge
	dialing     map[ids.Node]chan struct{}
	connections map[uint32]int // by local UID
	total       int
}

// New returns a Service and registers its RPC handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, origins: map[fileID]origin{}, bridges: map[ids.Inode]*bridge{},
		dialing: map[ids.Node]chan struct{}{}, connections: map[uint32]int{}}
	s.ctx, s.stop = context.WithCancel(context.Background())
	cfg.RPC.Handle(methodProbe, s.handleProbe)
	cfg.RPC.HandleTunnel(rpc.SocketTunnel, s.serve)
	return s
}

// SetKernel must be called before the mount serves requests.
func (s *Service) SetKernel(k Kernel) { s.kernel.Store(&k) }

// Run closes all bridges and connections when ctx ends, which must precede the unmount. It does not wait for them,
// because one may be blocked in the mount.
func (s *Service) Run(ctx context.Context) error {
	<-ctx.Done()
	s.stop()
	return nil
}

// Pause keeps the service's threads out of the mount until Resume, and waits for those that are in it. The guard
// aborts the mount if the process exits while one of them waits there.
func (s *Service) Pause(ctx context.Context) error {
	for s.paused.Store(true); s.inMount.Load() > 0; {
		if !clock.Sleep(ctx, pausePoll) {
			return errs.E(errs.Timeout, "", "", "a socket connection from or to another node is waiting for the file system")
		}
	}
	return nil
}

// Resume ends a Pause, even one that has failed.
func (s *Service) Resume() { s.paused.Store(false) }

// enterMount reports whether the caller may use the mount. If so, it must call leaveMount.
func (s *Service) enterMount() bool {
	if s.inMount.Add(1); s.paused.Load() {
		s.leaveMount()
		return false
	}
	return true
}

func (s *Service) leaveMount() { s.inMount.Add(-1) }

// staleAfter is for how long a node may be unresponsive and keep its sockets.
func (s *Service) staleAfter() time.Duration { return max(minSilence, s.cfg.Patience()) }

// admit counts a connection of a local user until leave is called.
func (s *Service) admit(uid uint32) (leave func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.connections[uid] >= maxUserConnections || s.total >= maxConnections {
		return nil, errs.E(errs.Busy, "", "", "a node allows %d connections with other nodes for each user, and %d in all", maxUserConnections, maxConnections)
	}
	s.connections[uid]++
	s.total++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.total--
		if s.connections[uid]--; s.connections[uid] == 0 {
			delete(s.connections, uid)
		}
	}, nil
}

// explain logs why a connection was closed, if err is not nil. Its programs see only the end.
func (s *Service) explain(err error, ino ids.Inode, peer ids.Node, uid uint32) {
	now, last := clock.Now(), s.warned.Load()
	if err != nil && s.ctx.Err() == nil && now.Sub(clock.Instant(last)) >= warnEvery && s.warned.CompareAndSwap(last, int64(now)) {
		s.cfg.Log.Warn("a socket connection between nodes failed", "inode", uint64(ino.Shown()), "peer", peer, "uid", uid, "err", err)
	}
}
