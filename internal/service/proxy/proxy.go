package proxy

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

// Config holds the dependencies of a Proxy.
type Config struct {
	Host     string // on which the ports are opened; empty: all addresses
	RPC      *rpc.Endpoint
	Services *endpoints.Current
	Sync     func(context.Context) error // brings Services up to date
	Healthy  func(endpoints.Instance) bool
	Dial     probe.Dialer
	Running  func() []ids.Node    // the live nodes that run jobs
	Down     func(ids.Node) bool  // must be quick
	Majority func() bool          // whether this node reaches a quorum
	Patience func() time.Duration // must be quick
	Log      *slog.Logger
	Store    *fdstore.Store // passes listeners and connections from one daemon to the next

	// Only host names need these.
	Router   *router.Router
	Reserved func(host string, uid uint32) bool // whether a name is granted to another user; must be quick

	// Only floating addresses need these.
	Floating *vip.Manager
	View     func() state.View
	Vacate   func(context.Context, netip.Addr) error // refuses the address of a job or virtual machine
	MayHold  func() bool                             // whether this node should compete for them now
}

// Proxy serves the public ports of one node.
type Proxy struct {
	cfg      Config
	self     ids.Node
	wait     time.Duration // replicaWait; tests shorten it
	http     uint16        // servicestate.HTTPPort; tests choose another
	https    uint16        // likewise
	limits   *limits
	local    localReplicas
	udp      *datagrams
	pools    sync.Map                  // ids.Node to *pool
	inbound  sync.Map                  // the end of a client on another node to its origin
	noQuorum atomic.Pointer[time.Time] // when this node last lacked one
	wg       sync.WaitGroup

	resumables sync.Map        // resumeKey to *resumable
	backlog    atomic.Int64    // the bytes that they hold; see maxBacklog
	adoption   sync.Once       // of the previous daemon's connections
	adopted    atomic.Bool     // those are among the resumables
	leaving    context.Context // ends when HandOver begins to park the connections
	leave      context.CancelFunc
	notParked  atomic.Int64 // connections that have failed since then

	accepted, refused, unserved, moved atomic.Uint64 // sessions
	dropped                            atomic.Uint64 // datagrams

	mu      sync.Mutex
	ctx     context.Context // of the sessions; nil unless ports may be opened
	ports   map[servicestate.Binding]*port
	private map[privateKey]*privatePort
	closed  []*port // that may still have sessions

	handingOver bool // under mu; no port is opened any more
}

// New creates a Proxy and registers its handlers.
func New(cfg Config) *Proxy {
	p := &Proxy{cfg: cfg, self: cfg.RPC.Self(), wait: replicaWait, http: servicestate.HTTPPort, https: servicestate.HTTPSPort, limits: newLimits(),
		ports: map[servicestate.Binding]*port{}, private: map[privateKey]*privatePort{}}
	p.udp = newDatagrams(p)
	p.leaving, p.leave = context.WithCancel(context.Background())
	p.local.open = map[ids.Job]int{}
	cfg.RPC.HandleTunnel(rpc.ServiceTunnel, p.serveTunnel)
	cfg.RPC.Handle(methodDrain, p.serveDrain)
	cfg.RPC.Handle(methodSuspend, p.serveSuspend)
	cfg.RPC.Handle(methodCheck, p.serveCheck)
	cfg.RPC.Handle(methodBlocked, p.serveBlocked)
	cfg.RPC.Handle(methodHas, serveHas)
	return p
}

// retryEvery is how often the proxy retries its ports, and checks its floating addresses and outages.
const retryEvery = 500 * time.Millisecond

// Run serves until ctx ends. It then hands its addresses over, and gives the sessions a moment to finish.
func (p *Proxy) Run(ctx context.Context) error {
	sessions, abort := context.WithCancel(context.WithoutCancel(ctx))
	p.mu.Lock()
	p.ctx = sessions
	p.mu.Unlock()
	p.adoption.Do(func() { p.adoptConnections(sessions) })
	floating := newFloating(p)
	for ctx.Err() == nil {
		changed := p.cfg.Services.Changed()
		p.follow()
		floating.follow(ctx)
		var retry <-chan time.Time
		if len(p.cfg.Services.Table().Services)+len(p.closedPorts())+len(p.privatePorts()) > 0 {
			p.checkOutages()
			floating.checkTakeovers()
			retry = time.After(retryEvery)
		}
		p.udp.expire(false)
		p.closeIdleTunnels(retry == nil)
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
		}
	}
	floating.wg.Wait()
	p.mu.Lock()
	p.ctx = nil
	p.mu.Unlock()
	for _, pt := range p.allPorts() {
		pt.close()
	}
	p.finish(func(*session) bool { return true }, p.queued)
	abort()
	p.wg.Wait()
	p.udp.expire(true)
	p.closeIdleTunnels(true)
	return nil
}

// follow opens and closes ports, and updates their targets.
func (p *Proxy) follow() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx == nil {
		return
	}
	table := p.cfg.Services.Table()
	wanted := p.wantedPorts(table)
	for binding, pt := range p.ports {
		if s := wanted[binding]; s == nil || s.Name != pt.service || s.Owner != pt.owner {
			pt.close()
			pt.route(&endpoints.Service{Stopped: true})
			delete(p.ports, binding)
			p.closed = append(p.closed, pt)
		}
	}
	for binding, s := range wanted {
		pt := p.ports[binding]
		if pt == nil {
			pt = p.newPort(s, endpoints.Entrance{Public: binding})
			p.ports[binding] = pt
		}
		pt.route(s)
	}
	if !p.handingOver {
		p.openPorts()
	}
	p.followPrivate(table)
}

// openPorts opens the ports that lack a listener. The caller holds mu.
func (p *Proxy) openPorts() {
	var served []*port // by a web port's listener
	for _, b := range p.webBindings() {
		if web := p.ports[b]; web != nil && web.isWeb() {
			served = append(served, p.openWeb(web)...)
		}
	}
	for _, pt := range p.ports {
		if !pt.isWeb() && !slices.Contains(served, pt) {
			pt.open(p.ctx)
		}
	}
}

func (p *Proxy) allPorts() []*port {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.ports))
}

// closedPorts returns those that still have sessions.
func (p *Proxy) closedPorts() []*port {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = slices.DeleteFunc(p.closed, func(pt *port) bool { return len(pt.allSessions()) == 0 })
	return slices.Clone(p.closed)
}

// Collectors returns the proxy's metrics.
func (p *Proxy) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_proxy_connections", "Open connections to services, from clients and from other nodes.", func() float64 { return float64(p.limits.inUse()) }),
		metric.Counter("unum_proxy_connections_total", "Connections accepted on the public ports of services.", &p.accepted),
		metric.Counter("unum_proxy_connections_refused_total", "Connections reset because they exceeded a limit.", &p.refused),
		metric.Counter("unum_proxy_connections_unserved_total", "Connections reset because no replica accepted them.", &p.unserved),
		metric.Counter("unum_proxy_connections_moved_total", "Idle connections taken off a replica that was retiring or gone.", &p.moved),
		metric.Counter("unum_proxy_datagrams_dropped_total", "UDP datagrams that found no replica, or no space on their way.", &p.dropped),
	}
}
