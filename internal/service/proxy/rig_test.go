package proxy

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

// A rig is three nodes with real endpoints, health checks and proxies, each on its own loopback address. They have
// one service, whose replicas are servers in this process.
type rig struct {
	*testing.T
	table   endpoints.Current
	service endpoints.Service
	others  []endpoints.Service         // without ports
	called  atomic.Pointer[jobnet.Call] // the latest
	public  uint16
	ca      *pki.CA
	adjust  []func(*Proxy)
	nodes   [4]struct {
		*Proxy
		prober  *probe.Prober
		stop    func() // the proxy
		stopRPC func()
		addr    atomic.Value // of the RPC endpoint
		frozen  sync.RWMutex // while locked, connections to its replicas hang
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newRig(t *testing.T, adjust ...func(*Proxy)) *rig {
	t.Parallel()
	r := &rig{T: t, public: netip.MustParseAddrPort(testenv.Address(t)).Port()}
	r.ca, r.adjust = must(pki.NewCA("test")), adjust
	for _, id := range allNodes {
		r.build(id, new(fdstore.Store))
	}
	for _, id := range allNodes {
		r.boot(id)
	}
	r.service = endpoints.Service{Name: "web", Ports: []servicestate.Binding{{Port: r.public}}}
	r.publish()
	return r
}

var allNodes = []ids.Node{1, 2, 3}

func (r *rig) build(id ids.Node, store *fdstore.Store) {
	n, log := &r.nodes[id], slog.New(slog.DiscardHandler)
	var node *jobnet.Network
	key, csr, err := pki.NewRequest()
	cert := must(r.ca.Sign(must(csr, err), id, pki.RoleStore, time.Now()))
	ep := must(rpc.New(rpc.Config{Self: id, Cert: must(pki.NewHolder(r.ca.Trust(), cert, key)), ListenAddr: "127.0.0.1:0", Log: log,
		Resolve: func(to ids.Node) []string { return []string{r.nodes[to].addr.Load().(string)} }}))
	n.addr.Store(ep.Addr().String())
	dial := func(_ context.Context, _ ids.Job, call jobnet.Call) (net.Conn, error) {
		n.frozen.RLock()
		defer n.frozen.RUnlock()
		r.called.Store(&call)
		return node.DialFor(r.Context(), call)
	}
	n.prober = probe.New(probe.Config{RPC: ep, Services: &r.table, Dial: dial, Log: log,
		Listening: func(ids.Job) (map[uint16]bool, error) { return node.Listening() }})
	n.Proxy = New(Config{Host: loopback(id, 0).Addr().String(), RPC: ep, Services: &r.table, Healthy: n.prober.Healthy, Dial: dial, Log: log,
		Majority: func() bool { return true }, Patience: func() time.Duration { return time.Hour }, Store: store,
		Sync: func(context.Context) error { return nil }, Running: func() []ids.Node { return allNodes }, Down: func(ids.Node) bool { return false }})
	for _, f := range r.adjust {
		f(n.Proxy)
	}
}

func (r *rig) boot(id ids.Node) {
	n := &r.nodes[id]
	n.stopRPC = r.start(n.cfg.RPC.Run)
	r.start(n.prober.Run)
	n.stop = r.start(n.Run)
}

func loopback(n ids.Node, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, byte(n)}), port)
}

func (r *rig) start(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { run(ctx) })
	stop = func() { cancel(); wg.Wait() }
	r.Cleanup(stop)
	return stop
}

// publish returns when all proxies go by r.service.
func (r *rig) publish() {
	s := r.service
	s.Replicas = slices.Clone(s.Replicas)
	r.table.Set(append(slices.Clip(r.others), s)...)
	for id := 1; id < len(r.nodes); id++ {
		testenv.Await(r, "the proxy has the port", func() bool {
			r.nodes[id].follow()
			return len(r.nodes[id].allPorts()) == len(r.nodes[id].wantedPorts(r.table.Table()))
		})
	}
}

// add starts a replica. Jobs are numbered from 1.
func (r *rig) add(n ids.Node, health string, serve func(net.Listener) error) endpoints.Instance {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	r.Cleanup(func() { l.Close() })
	go serve(l)
	in := endpoints.Instance{Job: ids.Job(len(r.service.Replicas) + 1), Node: n}
	r.service.Replicas = append(r.service.Replicas, endpoints.Replica{Instance: in, Service: "web", Health: health,
		Ports: []servicestate.Port{{Public: r.public, Target: uint16(l.Addr().(*net.TCPAddr).Port)}}})
	r.publish()
	return in
}

// healthy starts a replica and waits until its node reports it as healthy.
func (r *rig) healthy(n ids.Node, serve func(net.Listener) error) endpoints.Instance {
	in := r.add(n, "", serve)
	testenv.Await(r, "the replica is healthy", func() bool {
		all, _ := r.nodes[1].prober.Status(r.Context(), n)
		return all[in.Job].Healthy
	})
	return in
}

func (r *rig) retire(in endpoints.Instance) {
	r.service.Replicas[in.Job-1].Retiring = true
	r.publish()
}

func each(handle func(*net.TCPConn)) func(net.Listener) error {
	return func(l net.Listener) error {
		for {
			c, err := l.Accept()
			if err != nil {
				return err
			}
			go func() { defer c.Close(); handle(c.(*net.TCPConn)) }()
		}
	}
}

// greeter sends a letter, and then echoes.
func greeter(letter string) func(net.Listener) error {
	return each(func(c *net.TCPConn) { io.WriteString(c, letter); io.Copy(c, c) })
}

func (r *rig) tryDial(n ids.Node) (*net.TCPConn, error) {
	c, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(loopback(n, r.public)))
	if err == nil {
		c.SetDeadline(time.Now().Add(time.Minute))
		r.Cleanup(func() { c.Close() })
	}
	return c, err
}

func (r *rig) dial(n ids.Node) *net.TCPConn { return must(r.tryDial(n)) }

// fate returns how a new connection ends. A reset may come before the dial returns.
func (r *rig) fate(n ids.Node) error {
	c, err := r.tryDial(n)
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err
}

func (r *rig) letter(c net.Conn) string {
	r.Helper()
	var b [1]byte
	if _, err := c.Read(b[:]); err != nil {
		r.Fatal(err)
	}
	return string(b[:])
}

func (r *rig) awaitConnections(n ids.Node, want int) {
	r.Helper()
	testenv.Await(r, "the number of connections", func() bool { return r.nodes[n].limits.inUse() == want })
}
