package node

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/https/router"
)

// openHTTPS builds the parts that serve host names, after openShares. They call the proxy, which is built next.
func (n *Node) openHTTPS(*cleanup) error {
	s := &n.svc
	s.certs = certs.New(certs.Config{
		Log: n.part("certificates"), Clock: n.cfg.Clock, Key: n.fs.key, CA: n.tls.CA, RPC: n.ep, State: n.state, Callers: n.callers,
		Users: n.shares, Events: n.events.recorder, Running: n.tracker.Running, Resolve: n.catalog.ByName,
		SyncPorts: func(ctx context.Context) error { return s.proxy.SyncPorts(ctx) },
		Now: func(ctx context.Context) (time.Time, error) {
			return n.monitor.MedianTime(ctx, n.state.Group().Status().Voters)
		},
	})
	s.router = router.New(router.Config{
		Log: n.part("https"), Certificate: s.certs.Certificate, Challenge: s.certs.Challenge,
		Routed: func(host string) bool { return s.endpoints.Table().ByHost[host] != nil },
		Dial: func(ctx context.Context, host string, client netip.Addr, retired func()) (net.Conn, error) {
			return s.proxy.DialHost(ctx, host, client, retired)
		},
	})
	api.RegisterHTTPSServer(n.calls, s.certs)
	return nil
}
