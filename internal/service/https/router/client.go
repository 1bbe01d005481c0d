package router

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"
)

// replicaIdleLimit is how long a connection to a replica waits for the next request. It is below the keep-alive time
// of common servers (gunicorn's is 2 s), whose closing would race with a request that cannot be repeated.
const replicaIdleLimit = time.Second

var errNoReplica = errors.New("no replica accepts connections")

// Client is a client's connection, with its own connections to replicas.
type Client struct {
	net.Conn
	router *Router
	addr   netip.Addr
	ctx    context.Context // ends with the connection
	cancel context.CancelFunc

	idle, closing atomic.Bool
	http1, h2c    atomic.Pointer[http.Transport]
}

type clientKey struct{}

// NewClient takes over an accepted TCP connection.
func (rt *Router) NewClient(conn net.Conn) *Client {
	remote, _ := conn.RemoteAddr().(*net.TCPAddr)
	c := &Client{Conn: conn, router: rt, addr: remote.AddrPort().Addr().Unmap().WithZone("")}
	// Without the server's key, a response that breaks off would end as if it were complete.
	ctx := context.WithValue(context.Background(), http.ServerContextKey, rt.server)
	c.ctx, c.cancel = context.WithCancel(context.WithValue(ctx, clientKey{}, c))
	return c
}

func clientOf(conn net.Conn) *Client {
	if t, ok := conn.(*tls.Conn); ok {
		conn = t.NetConn()
	}
	return conn.(*Client)
}

// Serve returns when the connection has been closed.
func (c *Client) Serve(secure bool) {
	var conn net.Conn = c
	if secure {
		conn = tls.Server(c, c.router.tls)
	}
	select {
	case c.router.incoming.conns <- conn:
	case <-c.router.incoming.closed:
		c.Close()
	}
	<-c.ctx.Done()
	for _, t := range []*http.Transport{c.http1.Load(), c.h2c.Load()} {
		if t != nil {
			t.CloseIdleConnections()
		}
	}
}

// Close ends the connection and its requests.
func (c *Client) Close() error {
	defer c.cancel()
	return c.Conn.Close()
}

// AskToClose makes the next response tell the client to use a new connection.
func (c *Client) AskToClose() { c.closing.Store(true) }

// Idle reports whether the connection is between two requests.
func (c *Client) Idle() bool { return c.idle.Load() }

func isGRPC(r *http.Request) bool {
	kind, _, _ := strings.Cut(r.Header.Get("Content-Type"), "+")
	return r.ProtoMajor == 2 && kind == "application/grpc"
}

// RoundTrip sends a request to a replica, by HTTP/1.1 unless it is gRPC.
func (c *Client) RoundTrip(r *http.Request) (*http.Response, error) {
	slot := &c.http1
	if isGRPC(r) {
		slot = &c.h2c
	}
	for {
		if t := slot.Load(); t != nil {
			return t.RoundTrip(r)
		}
		slot.CompareAndSwap(nil, c.newTransport(slot))
	}
}

// newTransport returns a transport that leaves its slot when one of its replicas retires. Its requests then finish,
// and later ones get new connections.
func (c *Client) newTransport(slot *atomic.Pointer[http.Transport]) *http.Transport {
	t := &http.Transport{Protocols: new(http.Protocols), DisableCompression: true, IdleConnTimeout: replicaIdleLimit,
		MaxConnsPerHost: maxStreams, MaxIdleConnsPerHost: maxStreams, MaxResponseHeaderBytes: maxHeader}
	t.Protocols.SetHTTP1(slot == &c.http1)
	t.Protocols.SetUnencryptedHTTP2(slot == &c.h2c)
	t.DialContext = func(_ context.Context, _, addr string) (net.Conn, error) {
		host, _, _ := strings.Cut(addr, ":")
		conn, err := c.router.cfg.Dial(c.ctx, host, c.addr, func() {
			if slot.CompareAndSwap(t, nil) && slot == &c.http1 { // a new HTTP/2 connection also counts as idle
				go t.CloseIdleConnections()
			}
		})
		if err != nil {
			return nil, errors.Join(errNoReplica, err)
		}
		return conn, nil
	}
	return t
}
