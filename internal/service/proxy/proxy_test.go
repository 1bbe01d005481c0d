package proxy

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// brief is how long a test waits for something that must not happen.
const brief = 100 * time.Millisecond

func TestHalfClose(t *testing.T) {
	r := newRig(t)
	r.healthy(1, each(func(c *net.TCPConn) {
		all, _ := io.ReadAll(c)
		c.Write(all)
	}))
	for _, size := range []int{0, 1, smallBuffer - headroom, 5 << 20, 3} {
		for _, n := range []ids.Node{1, 2} {
			sent, c := make([]byte, size), r.dial(n)
			rand.Read(sent)
			c.Write(sent)
			c.CloseWrite()
			if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, sent) {
				t.Errorf("through %v: %d of %d bytes, %v", n, len(got), size, err)
			}
			r.awaitConnections(n, 0)
		}
	}
	if idle := len(r.nodes[2].pool(1).idle); idle != 1 {
		t.Errorf("%d tunnels are left, want the one that all connections used", idle)
	}
}

func TestResetsStayResets(t *testing.T) {
	r := newRig(t)
	ended := make(chan error)
	r.healthy(1, each(func(c *net.TCPConn) {
		var who [1]byte
		if n, _ := c.Read(who[:]); n == 0 {
			return
		}
		if c.Write(who[:]); who[0] == 'r' {
			c.SetLinger(0)
		} else {
			_, err := io.ReadAll(c)
			ended <- err
		}
	}))
	for _, n := range []ids.Node{1, 2} {
		for range 30 { // the reset may reach the proxy together with the data
			c := r.dial(n)
			io.WriteString(c, "r")
			if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) {
				t.Fatalf("through %v, the client got %v", n, err)
			}
		}
		c := r.dial(n)
		io.WriteString(c, "c")
		r.letter(c)
		c.SetLinger(0)
		c.Close()
		if err := <-ended; !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("through %v, the replica got %v", n, err)
		}
	}
}

func TestResetThatAWriteSawFirst(t *testing.T) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	s := newSocket(must(net.Dial("tcp", l.Addr().String())).(*net.TCPConn), nil)
	defer s.Close()
	peer := must(l.Accept()).(*net.TCPConn)
	peer.SetLinger(0)
	peer.Close()
	testenv.Await(t, "a write fails", func() bool { _, err := s.send(make([]byte, headroom+1)); return err != nil })
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read: %v", err)
	}
}

func TestLocalFirstThenSpread(t *testing.T) {
	pt := &port{proxy: &Proxy{self: 2}}
	pt.routes.Store(&routes{targets: []*target{{Instance: endpoints.Instance{Node: 1}}, {Instance: endpoints.Instance{Node: 2}}}})
	var got [3]int
	for i := range localBonus + 20 {
		best := pt.pick(nil, nil)
		best.legs.Add(1)
		if got[best.Node]++; i < localBonus && best.Node != 2 {
			t.Errorf("connection %d left the node", i)
		}
	}
	if got[1] != 10 {
		t.Errorf("connections by node: %v", got)
	}
}

func TestHangingReplicaIsHedged(t *testing.T) {
	r := newRig(t)
	var stray atomic.Int64
	slow := r.healthy(1, each(func(c *net.TCPConn) {
		n, _ := io.Copy(io.Discard, c)
		stray.Add(n)
	}))
	r.healthy(2, greeter("b"))
	func() {
		r.nodes[1].frozen.Lock()
		defer r.nodes[1].frozen.Unlock()
		for _, n := range []ids.Node{1, 3, 3} {
			c := r.dial(n)
			io.WriteString(c, "x")
			if got := r.letter(c) + r.letter(c); got != "bx" {
				t.Errorf("through %v: %q", n, got)
			}
		}
	}()
	testenv.Await(t, "the late attempts are closed", func() bool { return r.nodes[1].local.count(slow.Job) == 0 })
	if stray.Load() > 0 {
		t.Error("two replicas got a client's bytes")
	}
}

// web answers with its name and the request's body.
func web(name string, ready *atomic.Bool) *http.Server {
	return &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if ready != nil && !ready.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintf(w, "%s%s", name, body)
	})}
}

// post makes one request on c. Unlike http.Client, it never reconnects.
func post(c net.Conn, body string) (answer string, closing bool, err error) {
	fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return "", false, err
	}
	b, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = errors.New(resp.Status)
	}
	return string(b), resp.Close, err
}

func TestWaitsForAReplica(t *testing.T) {
	r := newRig(t)
	c := r.dial(1)
	r.awaitConnections(1, 1)
	r.add(2, "", web("a", nil).Serve)
	if got, _, err := post(c, "1"); got != "a1" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

func TestNoReplica(t *testing.T) {
	r := newRig(t, func(p *Proxy) { p.wait = map[ids.Node]time.Duration{1: brief, 2: time.Hour}[p.self] })
	if err := r.fate(1); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after the wait: %v", err)
	}
	r.service.Stopped = true
	r.publish()
	if err := r.fate(2); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a stopped service: %v", err)
	}
}

func TestKeepAliveSurvivesUpdates(t *testing.T) {
	r := newRig(t)
	server := web("a", nil)
	old := r.healthy(1, server.Serve)
	idle, unused := r.dial(2), r.dial(1)
	post(idle, "")
	var stop atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop.Store(true)
	for i := range 6 {
		c := r.dial(ids.Node(1 + i%3))
		wg.Go(func() {
			for n := 0; !stop.Load(); n++ {
				body := strings.Repeat(fmt.Sprint(n%10), n%3*6000) // long answers are chunked
				if got, closing, err := post(c, body); err != nil || closing || got[1:] != body {
					t.Errorf("request %d: %d bytes, closing %v, %v", n, len(got), closing, err)
					return
				}
			}
		})
	}
	for i, name := range "bcdefghijk" {
		next := web(string(name), nil)
		in := r.healthy(ids.Node(1+i%3), next.Serve)
		r.retire(old)
		if err := r.nodes[1].Drain(t.Context(), old.Node, old.Job); err != nil {
			t.Fatal(err)
		}
		server.Close()
		server, old = next, in
	}
	for _, c := range []net.Conn{idle, unused} {
		if got, _, err := post(c, ""); got != "k" {
			t.Errorf("an idle connection: %q, %v", got, err)
		}
	}
}

func TestDrainWaitsForOtherProtocols(t *testing.T) {
	r := newRig(t)
	old := r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	r.healthy(3, greeter("b"))
	r.retire(old)
	ctx, cancel := context.WithTimeout(t.Context(), brief)
	defer cancel()
	if r.nodes[3].Drain(ctx, 1, old.Job) == nil {
		t.Error("drained with an open connection")
	}
	io.WriteString(c, "x")
	if got := r.letter(c) + r.letter(r.dial(1)); got != "xb" {
		t.Errorf("the old and a new connection got %q", got)
	}
	c.Close()
	if err := r.nodes[3].Drain(t.Context(), 1, old.Job); err != nil {
		t.Error(err)
	}
}

func TestDisconnect(t *testing.T) {
	r := newRig(t)
	replica := r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	r.nodes[1].Disconnect(replica.Job)
	if _, err := c.Read(make([]byte, 1)); err == nil || err == io.EOF || os.IsTimeout(err) {
		t.Errorf("the client got %v instead of a reset", err)
	}
}

func TestOnlyReplacementEndsTheWaitForANode(t *testing.T) {
	var down atomic.Bool
	r := newRig(t, func(p *Proxy) { p.cfg.Down = func(ids.Node) bool { return down.Load() } })
	replica := r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	survives := func() {
		t.Helper()
		r.nodes[2].checkOutages()
		io.WriteString(c, "x")
		r.letter(c)
	}
	down.Store(true)
	survives()
	r.retire(replica)
	survives()
	down.Store(false)
	r.service.Replicas[0].Incarnation++
	r.publish()
	survives()
	down.Store(true)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client got %v instead of a reset", err)
	}
}

func TestRemovalEndsTheWaitForANode(t *testing.T) {
	var down atomic.Bool
	r := newRig(t, func(p *Proxy) { p.cfg.Down = func(ids.Node) bool { return down.Load() } })
	r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	down.Store(true)
	r.table.Set()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client got %v instead of a reset", err)
	}
}

func TestAbandonedConnectionDoesNotWaitForAQuorum(t *testing.T) {
	r := newRig(t, func(p *Proxy) { p.wait, p.cfg.Majority = 3*retryEvery, func() bool { return false } })
	r.dial(1).Close()
	testenv.Await(t, "the proxy drops the connection", func() bool { return r.nodes[1].unserved.Load() == 1 })
}

func TestNewConnectionsWaitForAQuorum(t *testing.T) {
	for _, c := range []struct {
		majority         bool
		patience, waited time.Duration
		want             bool
	}{
		{true, time.Hour, time.Minute, false}, {false, time.Hour, time.Minute, true}, {false, time.Hour, time.Hour, false},
		{false, 0, time.Minute, false}, {false, 0, 0, true},
	} {
		p := &Proxy{wait: replicaWait, cfg: Config{Majority: func() bool { return c.majority }, Patience: func() time.Duration { return c.patience }}}
		if p.checkOutages(); p.mayWait(time.Now().Add(-c.waited)) != c.want {
			t.Errorf("wrong for %+v", c)
		}
	}
}

func TestHandOver(t *testing.T) {
	r := newRig(t)
	r.healthy(2, web("a", nil).Serve)
	p, busy, idle, stuck := r.nodes[1].Proxy, r.dial(1), r.dial(1), r.dial(1)
	io.WriteString(stuck, "GET")
	post(idle, "")
	r.awaitConnections(1, 3)

	undo := p.deferConnections("web", loopback(1, 0).Addr())
	if _, err := net.DialTimeout("tcp", loopback(1, r.public).String(), brief); !os.IsTimeout(err) {
		t.Errorf("a new connection was not deferred: %v", err)
	}
	undo()
	r.dial(1).Close()
	p.deferConnections("web", loopback(9, 0).Addr())
	r.dial(1).Close()

	p.endSessions(func(*session) bool { return true }, askToClose)
	if got, closing, err := post(busy, "1"); got != "a1" || !closing {
		t.Errorf("%q, closing %v, %v", got, closing, err)
	}
	r.nodes[1].stop()
	if _, err := io.ReadAll(idle); err != nil {
		t.Errorf("the idle connection: %v", err)
	}
	if _, err := io.ReadAll(stuck); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the unfinished request: %v", err)
	}
}

func TestLimits(t *testing.T) {
	r := newRig(t, func(p *Proxy) { p.limits.max = 8 })
	r.healthy(1, greeter("a"))
	var last net.Conn
	for range 4 {
		last = r.dial(1)
		r.letter(last)
	}
	if err := r.fate(1); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("beyond a client's limit: %v", err)
	}
	last.Close()
	r.awaitConnections(1, 3)
	r.letter(r.dial(1))
	got := ""
	for _, service := range []string{"web", "web", "web", "db", "db", "mail"} {
		got += fmt.Sprint(r.nodes[1].limits.enter(service, netip.Addr{}), " ")
	}
	if got != "true true false true true false " {
		t.Error(got)
	}
}

func TestPortInUse(t *testing.T) {
	r := newRig(t)
	p, second := r.nodes[1].Proxy, netip.MustParseAddrPort(testenv.Address(t)).Port()
	check := func(service string, port uint16, want string) {
		t.Helper()
		err := p.CheckPorts(t.Context(), service, []servicestate.Port{{Public: port}})
		if !strings.Contains(fmt.Sprint(err), want) || err != nil && !errs.Has(err, errs.Exists) {
			t.Errorf("%s: got %v, want %s", service, err, want)
		}
	}
	check("web", r.public, "<nil>")
	check("db", r.public, "in use by service web")
	check("db", second, "<nil>")
	squatter := must(net.Listen("tcp", loopback(3, second).String()))
	check("db", second, "in use on n3")

	r.service.Ports = []servicestate.Binding{{Port: r.public}, {Port: second}}
	r.publish()
	if got := fmt.Sprint(p.Problems(t.Context())); got != fmt.Sprintf("map[web:[port %d is in use on n3]]", second) {
		t.Error(got)
	}
	squatter.Close()
	testenv.Await(t, "the port is retried", func() bool { return len(r.nodes[3].LocalProblems()) == 0 })
	r.service.Ports = nil
	r.publish()
	check("db", r.public, "<nil>")
}

// recorded is a connection that has received some bytes, and keeps what is written.
type recorded struct {
	net.Conn
	data bytes.Buffer
}

func (r *recorded) Read(p []byte) (int, error)  { return r.data.Read(p) }
func (r *recorded) Write(p []byte) (int, error) { return r.data.Write(p) }

const goldenChunks = "\x00\x00\x00\x02hi\x00\x00\x00\x00"

func TestChunkFormat(t *testing.T) {
	var c recorded
	tn := &tunnel{Conn: &c}
	tn.send([]byte("....hi"))
	if tn.CloseWrite(); c.data.String() != goldenChunks {
		t.Errorf("%q", &c.data)
	}
}

// FuzzChunks checks that only a chunk of length 0 is a clean end.
func FuzzChunks(f *testing.F) {
	for i := range len(goldenChunks) + 1 {
		f.Add(goldenChunks[:i])
	}
	f.Fuzz(func(t *testing.T, in string) {
		var c recorded
		c.data.WriteString(in)
		if _, err := io.ReadAll(&tunnel{Conn: &c}); err == nil && !strings.HasSuffix(in[:len(in)-c.data.Len()], "\x00\x00\x00\x00") {
			t.Errorf("%q ended cleanly", in)
		}
	})
}
