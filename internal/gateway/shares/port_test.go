package shares

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/gateway/share"
)

// Every address of 127.0.0.0/8 is local, so one of them can play a floating address.
var own, floating = netip.Addr{}, netip.MustParseAddr("127.0.0.50")

// rig is a port whose servers tell each client their endpoint's domain, and keep the connection open.
type rig struct {
	*port
	t     *testing.T
	crash atomic.Bool // makes a server fail at its next connection
}

func newRig(t *testing.T, shares ...share.Share) *rig {
	var entries []*entry
	for _, s := range shares {
		entries = append(entries, &entry{Export: share.Export{Share: s}})
	}
	r, all := &rig{t: t}, newTable(entries)
	p := &protocol{name: "NFS", number: netip.MustParseAddrPort(testenv.Address(t)).Port(), usedBy: func(*share.Export) bool { return true }}
	p.serve = func(_ context.Context, l net.Listener, ep share.Endpoint) error {
		for {
			c, err := l.Accept()
			if err != nil {
				return err
			} else if r.crash.Swap(false) {
				return errors.New("crashed")
			}
			fmt.Fprint(c, ep.Domain)
			go func() {
				io.Copy(io.Discard, c)
				c.Close()
			}()
		}
	}
	r.port = newPort(p, func() *table { return all }, func() {}, new(vip.Manager).Track, nil, slog.New(slog.DiscardHandler))
	return r
}

// start runs f until the test ends or stop is called.
func (r *rig) start(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	stop = func() { cancel(); wg.Wait() }
	r.t.Cleanup(stop)
	return stop
}

func (r *rig) awaitServed(at netip.Addr) {
	testenv.Await(r.t, "a server", func() bool { served, _ := r.status(at); return served })
}

func (r *rig) serveDomain(at netip.Addr, domain uint64) (stop func()) {
	stop = r.start(func(ctx context.Context) { r.serveAt(ctx, at, share.Endpoint{Domain: domain, Log: r.log}) })
	r.awaitServed(at)
	return stop
}

// dial returns the connection and what its server says, which is nothing if it was refused.
func (r *rig) dial(from, to string) (net.Conn, string) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	c, err := d.Dial("tcp", net.JoinHostPort(to, fmt.Sprint(r.number)))
	if err != nil {
		return nil, ""
	}
	r.t.Cleanup(func() { c.Close() })
	b := make([]byte, 1)
	n, _ := c.Read(b)
	return c, string(b[:n])
}

func (r *rig) want(from, to, domain string) net.Conn {
	r.t.Helper()
	c, got := r.dial(from, to)
	if got != domain {
		r.t.Fatalf("from %s to %s: served by %q, want %q", from, to, got, domain)
	}
	return c
}

func TestConnectionsReachOnlyTheirEndpoint(t *testing.T) {
	r := newRig(t, share.Share{}, share.Share{Address: floating})
	closePort := r.start(r.run)
	r.serveDomain(own, 1)
	r.want("127.0.0.1", "127.0.0.1", "1")
	r.want("127.0.0.1", floating.String(), "")

	release := r.serveDomain(floating, 2)
	c := r.want("127.0.0.1", floating.String(), "2")
	release()
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("a connection outlives its address")
	}
	r.want("127.0.0.1", floating.String(), "")
	r.want("127.0.0.1", "127.0.0.2", "1")

	closePort()
	if c, _ := r.dial("127.0.0.1", "127.0.0.1"); c != nil {
		t.Error("the port is still open")
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	r := newRig(t, share.Share{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.1.0/24")}})
	r.start(r.run)
	r.serveDomain(own, 1)
	for i := range maxStrangerConns {
		r.want(fmt.Sprint("127.0.2.", i+1), "127.0.0.1", "1")
	}
	r.want("127.0.2.200", "127.0.0.1", "")

	var last net.Conn
	for client := range maxConns / maxClientConns { // the strangers have taken none of these places
		from := fmt.Sprint("127.0.1.", client+1)
		for range maxClientConns {
			last = r.want(from, "127.0.0.1", "1")
		}
		r.want(from, "127.0.0.1", "")
	}
	r.want("127.0.1.200", "127.0.0.1", "")
	last.Close()
	testenv.Await(t, "a free place", func() bool { return r.connections() < maxConns+maxStrangerConns })
	r.want("127.0.1.200", "127.0.0.1", "1")
}

func TestPortAndServerRecover(t *testing.T) {
	r := newRig(t, share.Share{})
	awaitProblem := func(text string) {
		testenv.Await(t, text, func() bool { _, err := r.status(own); return err != nil && strings.Contains(err.Error(), text) })
	}
	other, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", r.number))
	if err != nil {
		t.Fatal(err)
	}
	r.start(r.run)
	awaitProblem("another NFS server")
	other.Close()
	r.serveDomain(own, 1)

	r.crash.Store(true)
	r.want("127.0.0.1", "127.0.0.1", "")
	// The status may still show the failed server.
	testenv.Await(t, "a new server answers", func() bool { _, got := r.dial("127.0.0.1", "127.0.0.1"); return got == "1" })
}
