package registry

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/unum-os/unum/internal/base/errs"
)

var (
	errStalled = errs.E(errs.Timeout, "", "", "the registry has stalled").WithRemedy("unum image pull --stall 5m, if it is only slow")
	errPlain   = errors.New("refusing to use HTTP without TLS")
)

// guard is the transport of all requests. The library alone would use plain HTTP for any private address, and wait
// forever for a response.
type guard struct {
	Options
	plain bool // the registry itself may be reached without TLS
	next  http.RoundTripper

	hostname string   // of the registry
	address  string   // the same as in a URL, unless the registry has a name
	aliases  sync.Map // the names that the library sees, to the addresses that they stand for
}

func newGuard(host string, o Options) *guard {
	u := &url.URL{Host: host}
	return &guard{Options: o, plain: o.PlainHTTP || isLoopback(u), next: remote.DefaultTransport, hostname: u.Hostname(), address: addressOf(u.Hostname())}
}

func isLoopback(u *url.URL) bool {
	addr, _ := netip.ParseAddr(u.Hostname())
	return addr.IsLoopback() || u.Hostname() == "localhost"
}

func (g *guard) RoundTrip(req *http.Request) (*http.Response, error) {
	if req = g.unalias(req); req.URL.Scheme != "https" && !g.PlainHTTP && !(g.plain && isLoopback(req.URL)) {
		return nil, errPlain
	}
	b := &watchedBody{stall: g.stall()}
	b.ctx, b.cancel = context.WithCancelCause(req.Context())
	b.timer = time.AfterFunc(b.stall, func() { b.cancel(errStalled) })
	resp, err := g.next.RoundTrip(req.WithContext(b.ctx))
	if err = b.done(err); err != nil {
		b.cancel(nil)
		return nil, err
	}
	g.aliasRealm(resp.Header)
	g.aliasRedirect(b.ctx, req, resp)
	b.body, resp.Body = resp.Body, b
	return resp, nil
}

// watchedBody cancels its request when a read takes too long.
type watchedBody struct {
	body   io.ReadCloser
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
	stall  time.Duration
}

func (b *watchedBody) done(err error) error {
	if b.timer.Stop(); err != nil && err != io.EOF && b.ctx.Err() != nil {
		return context.Cause(b.ctx)
	}
	return err
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.stall)
	n, err := b.body.Read(p)
	return n, b.done(err)
}

func (b *watchedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
