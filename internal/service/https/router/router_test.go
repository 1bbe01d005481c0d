package router

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/testenv"
)

const site = "https://shop.test"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

type replica struct {
	*httptest.Server
	open    atomic.Int64
	retired []func()
}

// rig is a router for shop.test, and a client whose every connection leads to it.
type rig struct {
	t         *testing.T
	major     int // of the client's HTTP version
	transport *http.Transport
	last      atomic.Pointer[Client]

	mu      sync.Mutex
	current *replica
}

func newRig(t *testing.T, major int, adjust ...func(*Router)) *rig {
	r, roots := &rig{t: t, major: major}, x509.NewCertPool()
	certs := &pki.HostCerts{CA: must(pki.NewServerCA(func() pki.Secret { return pki.Secret{1} }, must(pki.NewCA("c")).Trust()))}
	roots.AppendCertsFromPEM(certs.CA.CertPEM())
	rt := New(Config{Log: slog.New(slog.DiscardHandler), Dial: r.dial, Routed: func(host string) bool { return host == "shop.test" },
		Certificate: func(host string) (*tls.Certificate, error) { return certs.Get(host, time.Now()) },
		Challenge:   func(_, token string) string { return token + ".key" }})
	for _, f := range adjust {
		f(rt)
	}
	go rt.Run(t.Context())
	addrs := map[string]string{}
	for _, port := range []string{"80", "443"} {
		l := must(net.Listen("tcp", "127.0.0.1:0"))
		t.Cleanup(func() { l.Close() })
		addrs[port] = l.Addr().String()
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				c := rt.NewClient(conn)
				r.last.Store(c)
				go c.Serve(port == "443")
			}
		}()
	}
	r.transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: major == 2, DisableCompression: true, MaxIdleConnsPerHost: 8,
		DialContext: func(_ context.Context, _, addr string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(addr)
			c, err := net.Dial("tcp", addrs[port])
			if err == nil {
				err = c.SetDeadline(time.Now().Add(time.Minute))
			}
			return c, err
		}}
	return r
}

func bothVersions(t *testing.T, f func(*testing.T, *rig)) {
	for _, major := range []int{1, 2} {
		t.Run(fmt.Sprint("HTTP", major), func(t *testing.T) { f(t, newRig(t, major)) })
	}
}

type counted struct {
	net.Conn
	closed func()
}

func (c *counted) Close() error { c.closed(); return c.Conn.Close() }

func (r *rig) dial(_ context.Context, _ string, _ netip.Addr, retired func()) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	to := r.current
	if to == nil {
		return nil, errors.New("stopped")
	}
	to.retired = append(to.retired, retired)
	to.open.Add(1)
	c, err := net.Dial("tcp", to.Listener.Addr().String())
	return &counted{c, sync.OnceFunc(func() { to.open.Add(-1) })}, err
}

// deploy starts a replica, and drains and kills the previous one.
func (r *rig) deploy(h http.HandlerFunc) {
	next := &replica{Server: httptest.NewUnstartedServer(h)}
	next.Config.Protocols = new(http.Protocols)
	next.Config.Protocols.SetHTTP1(true)
	next.Config.Protocols.SetUnencryptedHTTP2(true)
	next.Start()
	r.t.Cleanup(func() { next.Config.Close() })
	r.mu.Lock()
	old := r.current
	r.current = next
	r.mu.Unlock()
	if old != nil {
		for _, f := range old.retired {
			f()
		}
		testenv.Await(r.t, "the old replica has no connections", func() bool { return old.open.Load() == 0 })
		old.Config.Close()
	}
}

func (r *rig) post(url string, body io.Reader, headers ...string) (*http.Response, error) {
	req := must(http.NewRequest(http.MethodPost, url, body))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)
	return r.transport.RoundTrip(req)
}

func outcome(resp *http.Response, err error) string {
	if err != nil {
		return "error: " + err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return "error: " + err.Error()
	}
	return fmt.Sprintf("%d %s%s", resp.StatusCode, resp.Header.Get("Location"), body)
}

func (r *rig) want(want, url string, body io.Reader, headers ...string) {
	r.t.Helper()
	if got := outcome(r.post(url, body, headers...)); !strings.HasPrefix(got, want) {
		r.t.Errorf("%s %q:\n got %s\nwant %s", url, headers, got, want)
	}
}

func TestRouting(t *testing.T) {
	bothVersions(t, func(t *testing.T, r *rig) {
		r.want("503", site, nil)
		r.deploy(func(w http.ResponseWriter, q *http.Request) {
			w.Header()["Content-Type"] = nil
			fmt.Fprint(w, q.Host, q.RequestURI)
		})
		r.want("200 shop.test//a%2Fb/../c?x=1;y=%zz", "https://SHOP.test.//a%2Fb/../c?x=1;y=%zz", nil)
		r.want("200 shop.test:8443/", site, nil, "Host: shop.test:8443")
		r.want("400", site, nil, "Host: shop.test:.other.test")
		r.want("421", site, nil, "Host: other.test")
		r.want("error: remote error: tls: unrecognized name", "https://other.test", nil)
		r.want("421", "http://other.test", nil)
		r.want("308 https://shop.test/a?b", "http://shop.test/a?b", nil)
		r.want("200 token.key", "http://shop.test"+challengePath+"token", nil)
		if resp := must(r.post(site, nil)); resp.ProtoMajor != r.major || resp.Header["Content-Type"] != nil {
			t.Errorf("%s with %v", resp.Proto, resp.Header)
		}
	})
}

func TestForwardedHeadersAreTheRouters(t *testing.T) {
	bothVersions(t, func(t *testing.T, r *rig) {
		r.deploy(func(w http.ResponseWriter, q *http.Request) { fmt.Fprint(w, q.Header) })
		headers := []string{"User-Agent: a", "My_Own: b"}
		for name := range strings.FieldsSeq("Forwarded X-Forwarded-For X_Forwarded_For x.forwarded.proto X-Forwarded-User X-Real-IP X_Real_IP Client-IP Proxy") {
			headers = append(headers, name+": 192.0.2.1")
		}
		if r.major == 1 {
			headers = append(headers, "Connection: Upgrade, X-Forwarded-For, X-Real-IP", "Upgrade: h2c")
		}
		r.want("200 map[Content-Length:[0] My_own:[b] User-Agent:[a] X-Forwarded-For:[127.0.0.1] X-Forwarded-Host:[shop.test] "+
			"X-Forwarded-Port:[443] X-Forwarded-Proto:[https] X-Real-Ip:[127.0.0.1]]", site, nil, headers...)
	})
}

func converse(t *testing.T, w io.Writer, r io.Reader) {
	t.Helper()
	for _, word := range []string{"one", "two"} {
		got := make([]byte, len(word))
		io.WriteString(w, word)
		if _, err := io.ReadFull(r, got); string(got) != word {
			t.Fatalf("the echo of %s is %q: %v", word, got, err)
		}
	}
}

func TestStreamsInBothDirections(t *testing.T) {
	bothVersions(t, func(t *testing.T, r *rig) {
		r.deploy(func(w http.ResponseWriter, q *http.Request) {
			c := http.NewResponseController(w)
			c.EnableFullDuplex()
			for err := error(nil); err == nil; _, err = io.CopyN(w, q.Body, 1) {
				c.Flush()
			}
			w.Header().Set(http.TrailerPrefix+"Version", fmt.Sprint(q.ProtoMajor))
		})
		for kind, version := range map[string]int{"text/plain": 1, "application/grpc-web": 1, "application/grpc+proto": r.major} {
			body, send := io.Pipe()
			resp := must(r.post(site, body, "Content-Type: "+kind))
			converse(t, send, resp.Body)
			if send.Close(); outcome(resp, nil) != "200 " || resp.Trailer.Get("Version") != fmt.Sprint(version) {
				t.Errorf("%s: trailer %v", kind, resp.Trailer)
			}
		}
	})
}

func TestWebSocket(t *testing.T) {
	r := newRig(t, 1)
	r.deploy(websocket.Handler(func(c *websocket.Conn) { io.Copy(c, c) }).ServeHTTP)
	conn := tls.Client(must(r.transport.DialContext(t.Context(), "", ":443")), &tls.Config{ServerName: "shop.test", RootCAs: r.transport.TLSClientConfig.RootCAs})
	ws := must(websocket.NewClient(must(websocket.NewConfig("wss://shop.test/", site)), conn))
	converse(t, ws, ws)
	ws.Close()
	testenv.Await(t, "both connections end", func() bool { return r.current.open.Load() == 0 && r.last.Load().ctx.Err() != nil })
}

func TestLargeUpload(t *testing.T) {
	data := func() io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{}), 8<<20) }
	sum := func(r io.Reader) string {
		h := sha256.New()
		io.Copy(h, r)
		return fmt.Sprintf("%x", h.Sum(nil))
	}
	bothVersions(t, func(t *testing.T, r *rig) {
		r.deploy(func(w http.ResponseWriter, q *http.Request) { io.WriteString(w, sum(q.Body)) })
		r.want("200 "+sum(data()), site, data(), "Expect: 100-continue")
	})
}

func TestFailureNeverLooksComplete(t *testing.T) {
	bothVersions(t, func(t *testing.T, r *rig) {
		r.deploy(func(w http.ResponseWriter, q *http.Request) {
			if q.URL.Path == "/half" {
				io.WriteString(w, "half")
				http.NewResponseController(w).Flush()
			}
			panic(http.ErrAbortHandler)
		})
		r.want("502", site, nil)
		r.want("error", site+"/half", nil)
	})
}

func TestUpdatesLoseNoRequest(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Services)
	bothVersions(t, func(t *testing.T, r *rig) {
		var sent, served atomic.Int64
		var stop atomic.Bool
		var wg sync.WaitGroup
		echo := func(w http.ResponseWriter, q *http.Request) { served.Add(1); w.Write(must(io.ReadAll(q.Body))) }
		r.deploy(echo)
		for range 4 {
			wg.Go(func() {
				for !stop.Load() && !t.Failed() {
					text := fmt.Sprint(sent.Add(1), ".")
					r.want("200 "+text, site, io.MultiReader(strings.NewReader(text))) // the client cannot repeat it
				}
			})
		}
		for range 10 {
			before := served.Load()
			testenv.Await(t, "requests flow", func() bool { return served.Load() > before+8 || t.Failed() })
			r.deploy(echo)
		}
		stop.Store(true)
		if wg.Wait(); sent.Load() != served.Load() {
			t.Errorf("%d requests ran %d times", sent.Load(), served.Load())
		}
	})
}

func TestAskToClose(t *testing.T) {
	bothVersions(t, func(t *testing.T, r *rig) {
		r.deploy(func(http.ResponseWriter, *http.Request) {})
		r.want("200", site, strings.NewReader("a body must not cost the connection"))
		c := r.last.Load()
		testenv.Await(t, "the connection is idle", c.Idle)
		c.AskToClose()
		r.want("200", site, nil)
		testenv.Await(t, "the connection ends", func() bool { return c.ctx.Err() != nil })
	})
}
