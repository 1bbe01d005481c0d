package router

import (
	"cmp"
	"errors"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// flushAfter is the longest delay of a part of a response with a known length. Others are not delayed.
	flushAfter = 100 * time.Millisecond
	// bufferSize is the size in bytes of the buffer of one response.
	bufferSize = 32 << 10
)

// An exchange is one request with its response.
type exchange struct {
	client     *Client
	w          http.ResponseWriter
	host, port string
	upload     *upload // of an HTTP/1 request with a body
}

func (rt *Router) forward(w http.ResponseWriter, r *http.Request, host, port string) {
	x := &exchange{client: r.Context().Value(clientKey{}).(*Client), w: w, host: host, port: port}
	// After this upgrade, the client would write its own headers.
	if strings.Contains(strings.ToLower(r.Header.Get("Upgrade")), "h2") {
		r.Header.Del("Upgrade")
	}
	(&httputil.ReverseProxy{Rewrite: x.rewrite, ModifyResponse: x.respond, ErrorHandler: x.fail, Transport: x.client,
		FlushInterval: flushAfter, BufferPool: buffers{}, ErrorLog: rt.server.ErrorLog}).ServeHTTP(w, r)
}

func (x *exchange) rewrite(r *httputil.ProxyRequest) {
	out := r.Out
	out.URL.Scheme, out.URL.Host, out.URL.RawQuery, out.Host = "http", x.host, r.In.URL.RawQuery, x.host
	if x.port != "" {
		out.Host += ":" + x.port
	}
	for name := range out.Header {
		if describesClient(name) {
			delete(out.Header, name)
		}
	}
	addr := []string{x.client.addr.String()}
	out.Header["X-Forwarded-For"], out.Header["X-Real-Ip"] = addr, addr
	out.Header["X-Forwarded-Host"], out.Header["X-Forwarded-Proto"] = []string{out.Host}, []string{"https"}
	out.Header["X-Forwarded-Port"] = []string{cmp.Or(x.port, "443")}
	if out.Trailer = nil; out.Body != nil && r.In.ProtoMajor == 1 {
		x.upload = &upload{ReadCloser: out.Body}
		out.Body = x.upload
	}
}

var clientHeaders = []string{"x-real-ip", "client-ip", "x-client-ip", "true-client-ip", "x-cluster-client-ip", "x-original-forwarded-for", "proxy"}

// describesClient reports whether servers take a header for a proxy's statement. CGI and PHP do not tell hyphens from
// other punctuation.
func describesClient(name string) bool {
	b := append(make([]byte, 0, 32), name...)
	for i, c := range b {
		if b[i] = c | 0x20; b[i] < 'a' || b[i] > 'z' {
			b[i] = '-'
		}
	}
	plain := string(b)
	return strings.HasPrefix(strings.TrimPrefix(plain, "x-"), "forwarded") || slices.Contains(clientHeaders, plain)
}

func (x *exchange) respond(resp *http.Response) error {
	if resp.StatusCode < http.StatusSwitchingProtocols {
		return errors.New("invalid status")
	}
	x.client.router.count(resp.StatusCode)
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return nil
	}
	x.w.Header()["Content-Type"] = nil // the server would otherwise guess a missing one
	// To keep the connection, the server would discard the rest of the request's body.
	if x.client.closing.Load() || x.upload != nil && !x.upload.done.Load() {
		x.w.Header().Set("Connection", "close")
	}
	return nil
}

func (x *exchange) fail(w http.ResponseWriter, r *http.Request, err error) {
	if r.Context().Err() != nil { // the client has left
		panic(http.ErrAbortHandler)
	}
	rt := x.client.router
	rt.failed.Add(1)
	rt.cfg.Log.Debug("a request was not answered", "host", x.host, "err", err)
	if errors.Is(err, errNoReplica) {
		rt.reply(w, http.StatusServiceUnavailable, "the service has no replica that accepts requests")
	} else {
		rt.reply(w, http.StatusBadGateway, "the service sent no valid HTTP response")
	}
}

// An upload remembers the end of a request's body. The server closes the body when the response begins, and the
// transport would abort the response if its last read failed for that reason.
type upload struct {
	io.ReadCloser
	done atomic.Bool
}

func (u *upload) Read(p []byte) (int, error) {
	if u.done.Load() {
		return 0, io.EOF
	}
	n, err := u.ReadCloser.Read(p)
	u.done.Store(err == io.EOF)
	return n, err
}

var bufferPool = sync.Pool{New: func() any { return new([bufferSize]byte) }}

type buffers struct{}

func (buffers) Get() []byte  { return bufferPool.Get().(*[bufferSize]byte)[:] }
func (buffers) Put(b []byte) { bufferPool.Put((*[bufferSize]byte)(b)) }
