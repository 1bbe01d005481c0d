package shares

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

// Config holds the dependencies of a Service.
type Config struct {
	// Allows returns sharefs.Options.Allows for a share.
	Allows func(name string, id uint64) func(ids.Volume) error

	Self      ids.Node
	Mount     string // where the shared file system is mounted
	Settings  config.Gateways
	Secret    pki.Secret
	Certs     *pki.ServerCerts
	Log       *slog.Logger
	Clock     clock.Clock
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Catalog   *catalog.Catalog
	Tracker   *members.Tracker
	Callers   *access.Callers
	Accounts  *access.Accounts
	People    *idmapfs.Ledger
	Tree      *client.Tree
	Files     *sharefs.Service
	Addresses *ipam.Allocator
	Floating  *vip.Manager
	Sockets   *fdstore.Store
}

// Service serves the shares, and implements the Shares service of the control API.
type Service struct {
	cfg   Config
	ports []*port

	loading sync.Mutex // serializes changes of table
	table   atomic.Pointer[table]
	changed notify.Broadcast // of the table, or of whether a port is open

	competing sync.Map // the floating addresses that this node competes for, or has yet to release
	people    atomic.Pointer[people]

	api.UnimplementedSharesServer
}

// New creates the Service and registers its handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	s.table.Store(&table{})
	for _, p := range protocols(cfg.Settings, cfg.Certs) {
		s.ports = append(s.ports, newPort(p, s.table.Load, s.changed.Notify, cfg.Floating.Track, cfg.Sockets, cfg.Log))
	}
	cfg.RPC.Handle(methodReport, s.serveReport)
	return s
}

const (
	// retryPause is how long the service waits before it retries a port, a server or an address.
	retryPause = time.Second
	// readyPoll is how often a starting node checks whether it has a file system session.
	readyPoll = 50 * time.Millisecond
)

// Run serves until ctx ends. It returns when all connections are closed and all floating addresses released.
func (s *Service) Run(ctx context.Context) error {
	for !s.cfg.Tree.Ready() { // a node that cannot reach the files must not attract clients
		if !clock.Sleep(ctx, readyPoll) {
			return nil
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, p := range s.ports {
		wg.Go(func() { s.whenever(ctx, func() bool { return s.wants(p) }, p.run) })
	}
	wg.Go(func() { s.serveEndpoint(ctx, netip.Addr{}) })
	wg.Go(func() { s.competeForAddresses(ctx) })
	wg.Go(func() { s.watchDirectories(ctx) })
	for {
		changed := s.cfg.State.Changed()
		if err := s.load(); err != nil {
			s.cfg.Log.Error("cannot read the shares", "err", err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// serves reports whether a node serves shares. Compute-only nodes do not: they are often people's own machines.
func (s *Service) serves(n ids.Node) bool { return s.cfg.Catalog.KeepsFiles(n) }

// wants reports whether the port should be open.
func (s *Service) wants(p *port) bool {
	return s.serves(s.cfg.Self) && s.table.Load().needsAnywhere(p.protocol)
}

// await waits until cond has the wanted value, and reports whether that happened before ctx ended. It
// evaluates cond after each notification of s.changed.
func (s *Service) await(ctx context.Context, cond func() bool, want bool) bool {
	for ctx.Err() == nil {
		changed := s.changed.Wait()
		if cond() == want {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return false
}

// during calls run with a context that ends when cond stops holding.
func (s *Service) during(ctx context.Context, cond func() bool, run func(context.Context)) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		s.await(ctx, cond, false)
		stop()
	}()
	run(ctx)
}

// whenever calls during each time that cond begins to hold, until ctx ends.
func (s *Service) whenever(ctx context.Context, cond func() bool, run func(context.Context)) {
	for s.await(ctx, cond, true) {
		s.during(ctx, cond, run)
	}
}
