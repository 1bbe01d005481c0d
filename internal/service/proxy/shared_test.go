package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	routedHost, reservedHost = "shop.test", "reserved.test"
	redirect                 = "308 Permanent Redirect"
)

// A sharedRig is a rig whose service publishes a web port, while another service has routedHost.
type sharedRig struct {
	*rig

	mu       sync.Mutex
	received strings.Builder // by the service
}

func newSharedRig(t *testing.T, secure bool) *sharedRig {
	r := new(sharedRig)
	certs := &pki.HostCerts{CA: must(pki.NewServerCA(func() pki.Secret { return pki.Secret{1} }, must(pki.NewCA("c")).Trust()))}
	var shared, other uint16
	choosePorts := sync.OnceFunc(func() {
		shared, other = netip.MustParseAddrPort(testenv.Address(t)).Port(), netip.MustParseAddrPort(testenv.Address(t)).Port()
	})
	r.rig = newRig(t, func(p *Proxy) {
		if choosePorts(); secure {
			p.http, p.https = other, shared
		} else {
			p.http, p.https = shared, other
		}
		p.cfg.Reserved = func(host string, _ uint32) bool { return host == reservedHost }
		p.cfg.Router = router.New(router.Config{Log: p.cfg.Log, Routed: func(host string) bool { return host == routedHost },
			Certificate: func(host string) (*tls.Certificate, error) { return certs.Get(host, time.Now()) },
			Challenge:   func(_, _ string) string { return "" }})
		go p.cfg.Router.Run(t.Context())
	})
	r.public, r.service.Ports = shared, []servicestate.Binding{{Port: shared}}
	r.setHost(true)
	return r
}

func (r *sharedRig) setHost(exists bool) {
	if r.others = nil; exists {
		r.others = []endpoints.Service{{Name: "shop", Owner: 7, Hosts: []string{routedHost}}}
	}
	r.publish()
}

// addSite starts a replica that answers each request with status 200, in the given version of HTTP.
func (r *sharedRig) addSite(version string) {
	r.healthy(2, each(func(c *net.TCPConn) {
		for lines := bufio.NewScanner(c); lines.Scan(); {
			r.mu.Lock()
			r.received.WriteString(lines.Text() + "\n")
			if r.mu.Unlock(); lines.Text() == "" {
				io.WriteString(c, version+" 200 OK\r\nContent-Length: 0\r\n\r\n")
			}
		}
	}))
	r.Cleanup(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if got := r.received.String(); strings.Contains(got, "secret") {
			r.Errorf("the service has received:\n%s", got)
		}
	})
}

// requestFor marks the requests that the service must not get.
func requestFor(host string) string {
	path := "/"
	if name := strings.ToLower(host); strings.HasPrefix(name, routedHost) || name == reservedHost {
		path = "/secret"
	}
	return "GET " + path + " HTTP/1.1\r\nHost: " + host + "\r\n\r\n"
}

func status(c net.Conn, request string) string {
	io.WriteString(c, request)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err.Error()
	}
	return resp.Status
}

func (r *sharedRig) want(c net.Conn, host, want string) {
	r.Helper()
	if got := status(c, requestFor(host)); !strings.Contains(got, want) {
		r.Errorf("%s: got %s, want %s", host, got, want)
	}
}

func TestSharedPortFollowsEachRequest(t *testing.T) {
	r := newSharedRig(t, false)
	r.want(r.dial(1), routedHost, redirect) // the service has no replica yet
	r.addSite("HTTP/1.1")
	for _, n := range allNodes {
		for host, want := range map[string]string{"SHOP.test.:80": redirect, reservedHost: "421"} {
			r.want(r.dial(n), host, want)
			c := r.dial(n)
			r.want(c, "own.test", "200")
			r.want(c, "other.test", "200")
			r.want(c, host, want)
		}
		// The pieces of a request are held back until they name the host.
		for host, want := range map[string]string{routedHost: redirect, "own.test": "200 OK"} {
			c, request := r.dial(n), requestFor(host)
			r.want(c, "own.test", "200")
			moved := r.nodes[n].moved.Load()
			io.WriteString(c, request[:12])
			testenv.Await(t, "the session leaves the replica", func() bool { return r.nodes[n].moved.Load() > moved })
			if got := status(c, request[12:]); got != want {
				t.Errorf("%s in pieces: %s", host, got)
			}
		}
	}
	if got := r.called.Load().Client; !got.IsLoopback() {
		t.Errorf("the service sees the client %v", got)
	}
}

func TestSharedPortResetsWhatItCannotFollow(t *testing.T) {
	r := newSharedRig(t, false)
	r.addSite("HTTP/1.0")
	c := r.dial(1)
	r.want(c, "own.test", "200")
	r.want(c, "own.test", "200")
	r.want(c, routedHost, "reset")
	if got := status(r.dial(1), requestFor("own.test")+requestFor(routedHost)); !strings.Contains(got, "reset") {
		t.Errorf("pipelined requests: %s", got)
	}
	c = r.dial(1)
	io.WriteString(c, "GET /secret HTTP/1.1\r\nX: "+strings.Repeat("x", maxSniffed))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a header without an end: %v", err)
	}
}

func TestSharedPortGuardsALateFirstRequest(t *testing.T) {
	r := newSharedRig(t, false)
	r.addSite("HTTP/1.1")
	c := r.dial(1)
	testenv.Await(t, "the silent client reaches the service", func() bool { return r.nodes[2].local.count(1) == 1 })
	r.want(c, routedHost, redirect)
}

func TestSharedPortPassesTLSAndOtherProtocols(t *testing.T) {
	r := newSharedRig(t, true)
	r.healthy(2, greeter("a"))
	for name, routed := range map[string]bool{routedHost: true, "own.test": false, "": false} {
		c := tls.Client(r.dial(1), &tls.Config{ServerName: name, InsecureSkipVerify: true})
		err := c.Handshake()
		if greeted, _ := errors.AsType[tls.RecordHeaderError](err); routed && err != nil || !routed && greeted.RecordHeader[0] != 'a' {
			t.Errorf("%q: %v", name, err)
		}
	}
	for _, first := range []string{"", "SSH-2.0-client\r\n", "\x00\x01", "PING"} {
		c, got := r.dial(1), make([]byte, 1+len(first))
		io.WriteString(c, first)
		if _, err := io.ReadFull(c, got); string(got) != "a"+first {
			t.Errorf("%q: got %q, %v", first, got, err)
		}
	}
}

func TestEitherSideOfASharedPortComesAndGoes(t *testing.T) {
	for name, addr := range map[string]netip.Addr{"all addresses": {}, "one address": loopback(1, 0).Addr()} {
		t.Run(name, func(t *testing.T) {
			r := newSharedRig(t, false)
			published := []servicestate.Binding{{Addr: addr, Port: r.public}}
			r.service.Ports = published
			r.addSite("HTTP/1.1")
			r.want(r.dial(1), "own.test", "200")
			r.want(r.dial(1), routedHost, redirect)
			if r.want(r.dial(2), routedHost, redirect); addr.IsValid() {
				r.want(r.dial(2), "own.test", "421")
			}
			if problems := r.nodes[1].LocalProblems(); len(problems) > 0 {
				t.Error(problems)
			}

			r.service.Ports = nil
			r.publish()
			r.want(r.dial(1), "own.test", "421")
			r.want(r.dial(1), routedHost, redirect)

			r.service.Ports = published
			r.setHost(false)
			testenv.Await(t, "the service has the port alone", func() bool { // the nodes of a rig compete for one address
				c, err := r.tryDial(1)
				return err == nil && status(c, "GET / HTTP/1.1\r\nHost: "+routedHost+"\r\n\r\n") == "200 OK"
			})
		})
	}
}

func TestOnlyPublishedWebPortsAreShared(t *testing.T) {
	r := newSharedRig(t, false)
	hosts, port := []servicestate.Host{{Name: "b.test"}}, []servicestate.Port{{Public: r.public, Target: 1}}
	check := func(v servicestate.Version, want string) {
		t.Helper()
		if err := r.nodes[1].CheckWebPorts(context.Background(), "new", &v); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%+v: got %v, want %s", v, err, want)
		}
	}
	check(servicestate.Version{Ports: port}, "<nil>")
	check(servicestate.Version{Ports: []servicestate.Port{{Public: r.public, UDP: true}}}, "<nil>")
	check(servicestate.Version{Ports: []servicestate.Port{{Public: 1, Target: r.public}}, HostNetwork: true}, "cannot listen")
	r.setHost(false)
	check(servicestate.Version{Hosts: hosts}, "<nil>")
	check(servicestate.Version{Ports: port}, "<nil>")
}
