package shares

import (
	"context"
	"crypto/tls"
	"log"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	fileserver "github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/nfs"
	"github.com/unum-os/unum/internal/gateway/s3"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/webdav"
	"github.com/unum-os/unum/internal/member/config"
)

// protocol is one way to serve shares.
type protocol struct {
	name   string // for people; in lower case it is a metric's label, and begins the port's setting
	number uint16 // the TCP port
	tls    bool
	usedBy func(*share.Export) bool
	serve  server
}

// A server serves an endpoint until the context ends.
type server func(context.Context, net.Listener, share.Endpoint) error

// The indexes of the protocols. Nodes exchange them.
const (
	indexNFS = iota
	indexS3
	indexWebDAV
	protocolCount
)

func protocols(set config.Gateways, certs *pki.ServerCerts) [protocolCount]*protocol {
	return [...]*protocol{
		indexNFS:    {"NFS", set.NFSPort, false, func(e *share.Export) bool { return e.NFS }, takingOver(nfs.NewNode().Serve)},
		indexS3:     {"S3", set.S3Port, true, func(e *share.Export) bool { return e.S3 }, takingOver(withSweeper(overHTTPS(certs.SubdomainConfig(), s3.Handler)))},
		indexWebDAV: {"WebDAV", set.WebDAVPort, true, func(e *share.Export) bool { return e.WebDAV }, takingOver(overHTTPS(certs.Config(), webdav.Handler))},
	}
}

func (p *protocol) label() string { return strings.ToLower(p.name) }

const (
	// headerLimit bounds the TLS handshake, and then the time for a request's header.
	headerLimit = 15 * time.Second
	// idleLimit is how long an HTTP connection may stay open between requests.
	idleLimit = time.Minute
	// maxHeader bounds the bytes of a request's header. It holds two escaped paths of the greatest length.
	maxHeader = 64 << 10
)

// overHTTPS returns a server for a handler. The handler bounds the time for bodies itself, because only it
// can tell a slow client from a long operation.
func overHTTPS(security *tls.Config, handler func(share.Endpoint) http.Handler) server {
	return func(ctx context.Context, l net.Listener, ep share.Endpoint) error {
		var conns sync.WaitGroup
		defer conns.Wait()
		srv := &http.Server{
			Handler: handler(ep), ReadHeaderTimeout: headerLimit, IdleTimeout: idleLimit, MaxHeaderBytes: maxHeader,
			DisableGeneralOptionsHandler: true, // it would read a body without a deadline
			ErrorLog:                     log.New(httpLog{ep.Log}, "", 0),
			BaseContext:                  func(net.Listener) context.Context { return ctx },
			ConnState: func(_ net.Conn, s http.ConnState) {
				switch s {
				case http.StateNew:
					conns.Add(1)
				case http.StateClosed, http.StateHijacked:
					conns.Done()
				}
			},
		}
		defer srv.Close()
		defer context.AfterFunc(ctx, func() { srv.Close() })()
		return srv.Serve(tls.NewListener(l, security))
	}
}

// takingOver lets a server at a floating address take the files that the previous holder of that address may still have.
func takingOver(serve server) server {
	return func(ctx context.Context, l net.Listener, ep share.Endpoint) error {
		if slices.ContainsFunc(ep.Exports(), func(e *share.Export) bool { return e.Address.IsValid() }) {
			ctx = vfs.TakingOver(ctx, clock.Now().Add(fileserver.Reservation))
		}
		return serve(ctx, l, ep)
	}
}

// withSweeper removes abandoned multipart uploads while an S3 server runs.
func withSweeper(serve server) server {
	return func(ctx context.Context, l net.Listener, ep share.Endpoint) error {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		wg.Go(func() { s3.Sweep(ctx, ep) })
		return serve(ctx, l, ep)
	}
}

// httpLog takes the messages of net/http. Any stranger can cause those about handshakes, so only a panic is an error.
type httpLog struct{ log *slog.Logger }

func (l httpLog) Write(b []byte) (int, error) {
	level, text := slog.LevelDebug, strings.TrimSpace(string(b))
	if strings.HasPrefix(text, "http: panic") {
		level = slog.LevelError
	}
	l.log.Log(context.Background(), level, "an HTTP connection failed", "err", text)
	return len(b), nil
}
