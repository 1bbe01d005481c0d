// Package router serves the connections to ports 80 and 443. It ends TLS, and forwards each request to a replica of the
// service that has its host name. The proxy owns the listeners and chooses the replica.
//
// Invariants:
//   - A connection to a replica serves one client connection, so a framing error cannot leak a response.
//   - Only the router sets the headers that describe the client.
//
// Failures: a request that no replica accepts gets status 503, and one whose replica fails gets 502 or is cut off.
package router

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/service/https/hostname"
)

const (
	// headerLimit bounds a TLS handshake, and the arrival of a request's header.
	headerLimit = 30 * time.Second
	// idleLimit is how long a client's connection may go without a request.
	idleLimit = 2 * time.Minute
	// maxHeader bounds the bytes of a request's header, and of a response's.
	maxHeader = 32 << 10
	// maxStreams bounds the concurrent requests of an HTTP/2 connection.
	maxStreams = 100
)

const challengePath = "/.well-known/acme-challenge/"

// Config holds the dependencies of a Router. Host names are canonical.
type Config struct {
	Log    *slog.Logger
	Routed func(host string) bool
	// Dial connects to a replica. It calls retired if that replica should get no more requests.
	Dial        func(ctx context.Context, host string, client netip.Addr, retired func()) (net.Conn, error)
	Certificate func(host string) (*tls.Certificate, error)
	// Challenge returns the response to an ACME challenge, or "".
	Challenge func(host, token string) string
}

// Router serves the HTTP clients of one node.
type Router struct {
	cfg      Config
	server   *http.Server
	tls      *tls.Config
	incoming listener
	budget   budget
	stall    time.Duration // stallLimit; tests shorten it

	responses [5]atomic.Uint64 // by the first digit of the status
	failed    atomic.Uint64
}

// New creates the Router.
func New(cfg Config) *Router {
	rt := &Router{cfg: cfg, incoming: listener{make(chan net.Conn), make(chan struct{})}}
	rt.stall, rt.budget = stallLimit, budget{free: maxMemory, byClient: map[netip.Addr]int{}, byHost: map[string]int{}}
	rt.tls = &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}, GetCertificate: rt.certificate}
	rt.server = &http.Server{
		Handler: http.HandlerFunc(rt.admit), ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: headerLimit, IdleTimeout: idleLimit, MaxHeaderBytes: maxHeader,
		HTTP2:       &http.HTTP2Config{MaxConcurrentStreams: maxStreams, WriteByteTimeout: stallLimit, MaxReadFrameSize: bufferSize},
		ConnContext: func(_ context.Context, c net.Conn) context.Context { return clientOf(c).ctx },
		ConnState:   func(c net.Conn, s http.ConnState) { clientOf(c).idle.Store(s == http.StateIdle) },
	}
	return rt
}

// Run serves until ctx ends.
func (rt *Router) Run(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { rt.server.Close() })()
	if err := rt.server.Serve(rt.incoming); ctx.Err() == nil {
		return err
	}
	return nil
}

func (rt *Router) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if host := hostname.OfRequest(hello.ServerName); rt.cfg.Routed(host) {
		return rt.cfg.Certificate(host)
	}
	return nil, nil // the client is told that the name is unknown
}

func (rt *Router) serve(w http.ResponseWriter, r *http.Request, host string) {
	_, port, _ := strings.Cut(r.Host, ":")
	switch {
	case strings.Trim(port, "0123456789") != "" || r.Method == http.MethodConnect || !strings.HasPrefix(r.URL.RequestURI(), "/"):
		rt.reply(w, http.StatusBadRequest, "the request's target is not a path on a host")
	case !rt.cfg.Routed(host):
		rt.reply(w, http.StatusMisdirectedRequest, "no service has this host name")
	case r.TLS == nil:
		rt.servePlain(w, r, host)
	default:
		rt.forward(w, r, host, port)
	}
}

// servePlain answers on port 80, from which nothing reaches a replica.
func (rt *Router) servePlain(w http.ResponseWriter, r *http.Request, host string) {
	if token, ok := strings.CutPrefix(r.URL.Path, challengePath); ok {
		if response := rt.cfg.Challenge(host, token); response != "" {
			rt.count(http.StatusOK)
			io.WriteString(w, response)
			return
		}
	}
	w.Header().Set("Location", "https://"+host+r.URL.RequestURI())
	rt.reply(w, http.StatusPermanentRedirect, "use HTTPS")
}

// reply sends a response of the router's own. It ends the connection, so that an unread body delays nothing.
func (rt *Router) reply(w http.ResponseWriter, status int, text string) {
	rt.count(status)
	w.Header().Set("Connection", "close")
	http.Error(w, text, status)
}

func (rt *Router) count(status int) {
	rt.responses[min(max(status/100, 1), len(rt.responses))-1].Add(1)
}

// Collectors returns the router's metrics.
func (rt *Router) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counters("unum_https_responses_total", "Responses on ports 80 and 443, by class of status.", "class", func(yield func(string, float64)) {
			for i := range rt.responses {
				yield(fmt.Sprintf("%dxx", i+1), float64(rt.responses[i].Load()))
			}
		}),
		metric.Counter("unum_https_requests_failed_total", "Requests that no replica answered.", &rt.failed),
	}
}

// listener passes accepted connections to the HTTP server, which closes it once.
type listener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l listener) Close() error { close(l.closed); return nil }
func (listener) Addr() net.Addr { return &net.TCPAddr{} }
