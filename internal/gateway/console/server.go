package console

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/console/history"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// maxHeader bounds a request's header in bytes. It leaves room for the longest path, percent-encoded.
	maxHeader = 32 << 10
	// headerLimit is how long a client may take for the TLS handshake or a request's header.
	headerLimit = 10 * time.Second
	// keepAlive is how long a connection may stay open without a request.
	keepAlive = time.Minute
	// sweepEvery is how often the server looks for sessions that have ended.
	sweepEvery = time.Second
	// linger is how long the server listens after the last session, so that open pages learn of its end.
	linger = 10 * time.Second
)

// Account describes a user of this machine.
type Account struct {
	Name  string
	Admin bool   // of the cluster
	Root  bool   // of this node
	Keys  uint64 // the version of the cluster's keys, which a session does not outlive
}

// Users answers questions about users. A socket.Cred holds the IDs of this machine.
type Users interface {
	// Account fails if the user may not use the cluster. It does not wait.
	Account(socket.Cred) (Account, error)
	// Who returns the user's cluster IDs.
	Who(context.Context, socket.Cred) (inproc.Who, error)
	// Name returns the name for a cluster UID, or else the number. It does not wait.
	Name(uid uint32) string
}

// Config holds the settings and dependencies of a Server.
type Config struct {
	Addr string      // host:port; empty disables the console
	TLS  *tls.Config // used unless Addr is on loopback; it must have GetCertificate

	Self     ids.Node
	Hostname func(ids.Node) string // it does not wait
	Cluster  string
	Mount    string
	Build    string
	Program  string // unum, at a path that every user can execute
	Socket   string // of the control API

	// Connect returns a client of the control API that has the user's credentials. It does not wait.
	Connect func(socket.Cred) (*api.Client, error)
	Users   Users
	SignOn  SignOn      // may be nil
	Files   *sharefs.FS // the whole file system, with snapshots
	History *history.Recorder
	Clock   clock.Clock
	Log     *slog.Logger
}

// Server is the console of one node.
type Server struct {
	cfg     Config
	routes  *http.ServeMux
	conns   connections
	running sync.WaitGroup // the listener's goroutines, and the requests of sessions

	mu       sync.Mutex
	links    map[tokenHash]link
	sessions map[tokenHash]*session
	listener *listener     // nil while nothing listens
	needed   clock.Instant // when a link or session last existed
	stopped  bool

	webSockets map[uint32]int // the number of open ones, by UID
}

type listener struct {
	net.Listener
	http *http.Server
	url  string
	stop context.CancelFunc
}

// New returns a Server that does not listen yet.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, links: map[tokenHash]link{}, sessions: map[tokenHash]*session{}, webSockets: map[uint32]int{}}
	s.routes = s.newRoutes()
	return s
}

// Run waits until ctx ends. Then it ends all sessions, and returns when their requests have returned.
func (s *Server) Run(ctx context.Context) error {
	s.listenForSignOn(ctx)
	s.mu.Lock()
	s.stopped = true
	clear(s.links)
	for _, ses := range s.sessions {
		s.endLocked(ses, "the daemon is stopping")
	}
	s.closeLocked()
	s.mu.Unlock()
	s.running.Wait()
	return nil
}

func (s *Server) listenLocked() error {
	if s.listener != nil {
		return nil
	}
	if s.cfg.Addr == "" {
		return errs.E(errs.NotSupported, "", "", "the console is disabled on this node").WithRemedy("give the daemon's setting console-addr a value, such as 127.0.0.1:7404")
	}
	l, err := net.Listen("tcp", s.cfg.Addr)
	if err != nil {
		return errs.E(errs.Unavailable, "start the console", "", "%w", err).WithRemedy("free that address, or choose another with the daemon's setting console-addr")
	}
	bound := l.Addr().(*net.TCPAddr)
	host, _, _ := net.SplitHostPort(s.cfg.Addr)
	if bound.IP.IsUnspecified() {
		host = s.cfg.Hostname(s.cfg.Self)
	}
	_, port, _ := net.SplitHostPort(bound.String())
	scheme := "http"
	if !bound.IP.IsLoopback() {
		scheme, l = "https", tls.NewListener(l, s.cfg.TLS)
	}
	ctx, stop := context.WithCancel(context.Background())
	server := &http.Server{
		Handler: http.HandlerFunc(s.serveHTTP), ReadHeaderTimeout: headerLimit, IdleTimeout: keepAlive, MaxHeaderBytes: maxHeader,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ConnState:   s.conns.track,
		ErrorLog:    slog.NewLogLogger(s.cfg.Log.Handler(), slog.LevelDebug), // anyone can cause a failed handshake
	}
	s.listener = &listener{Listener: l, http: server, url: scheme + "://" + net.JoinHostPort(host, port), stop: stop}
	s.cfg.Log.Info("console opened", "url", s.listener.url)
	s.running.Go(func() {
		if err := server.Serve(l); ctx.Err() == nil {
			s.cfg.Log.Error("console stopped accepting connections", "err", err)
		}
	})
	s.running.Go(func() {
		for clock.Sleep(ctx, sweepEvery) {
			s.sweep()
		}
	})
	return nil
}

func (s *Server) closeLocked() {
	l := s.listener
	if l == nil {
		return
	}
	s.listener = nil
	l.stop()
	l.Close() // Serve may not have started yet
	l.http.Close()
	s.cfg.Log.Info("console closed")
}
