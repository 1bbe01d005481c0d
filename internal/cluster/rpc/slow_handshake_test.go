package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

// Overloaded nodes get more time for a handshake with each failure, whichever side is slow.
func TestSlowHandshakeSucceedsWhenRepeated(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	n := newLAN(t)
	a := n.start(1, nil, echo)
	n.start(2, nil, echo)
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range []struct {
		delay time.Duration
		fails int
		ok    bool
	}{
		{dialLimit + time.Second, 0, false},
		{dialLimit + time.Second, 1, true},
		{handshakeLimit + time.Second, 1, false},
		{handshakeLimit + time.Second, 2, true},
	} {
		slow := testListener(t)
		go forwardLate(t.Context(), slow, a.cfg.Resolve(2)[0], c.delay)
		wg.Go(func() {
			l, _, err := a.connect(2, []string{slow.Addr().String()}, laneCall, c.fails)
			if (err == nil) != c.ok {
				t.Errorf("%+v: %v", c, err)
			}
			if err != nil {
				return
			}
			defer l.close(io.EOF)
			l.raw.control(func(fd int) {
				if ms, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); ms != 0 || err != nil {
					t.Errorf("the link keeps a TCP timeout of %d ms: %v", ms, err)
				}
			})
			l.expect()
			for _, silence := range []time.Duration{2 * deadAfter, 2 * slowAfter} {
				l.raw.heard.Store(mono() - int64(silence))
				if a.judge(l, network{}); l.alive() != (silence < slowAfter) {
					t.Errorf("%+v: alive after %v of silence: %v", c, silence, l.alive())
				}
			}
		})
	}
}

// A machine that loses power during a long handshake does not delay the next attempt until the deadline.
func TestSlowHandshakeEndsWithPeersKernel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	a, peer, failed := newLAN(t).start(1, nil, echo), testListener(t), make(chan error, 1)
	go func() {
		_, _, err := a.connect(2, []string{peer.Addr().String()}, laneCall, 100)
		failed <- err
	}()
	c, err := peer.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	newRawConn(c, callBuffer, &counts{}).control(func(fd int) {
		dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := <-failed; !errors.Is(err, unix.ETIMEDOUT) {
		t.Errorf("got %v, want the kernel's timeout", err)
	}
}

// deadlineConn is a connection from 127.0.0.1 that records its deadline.
type deadlineConn struct {
	net.Conn
	deadline time.Time
}

func (c *deadlineConn) SetDeadline(t time.Time) error { c.deadline = t; return nil }
func (c *deadlineConn) RemoteAddr() net.Addr          { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }

func TestOnlyNodesGetLongHandshakes(t *testing.T) {
	e := newLAN(t).start(1, nil, echo)
	for _, c := range []struct {
		protocol  string
		all, from int
		long      bool
	}{
		{alpn[laneCall], maxHandshakes / 2, maxHandshakesFrom / 2, true},
		{"h2", 1, 1, false},
		{alpn[laneCall], maxHandshakes/2 + 1, 1, false},
		{alpn[laneCall], maxHandshakesFrom/2 + 1, maxHandshakesFrom/2 + 1, false},
	} {
		conn := &deadlineConn{}
		g := &gate{all: c.all, from: map[netip.Addr]int{addrOf(conn): c.from}}
		_, err := e.serverTLS(g).GetConfigForClient(&tls.ClientHelloInfo{Conn: conn, SupportedProtos: []string{c.protocol}})
		if err != nil || conn.deadline.IsZero() == c.long {
			t.Errorf("%+v: deadline %v, %v", c, conn.deadline, err)
		}
	}
}

// News of a peer's address does not make callers wait for a long handshake at its old one.
func TestRetryLeavesALongHandshake(t *testing.T) {
	n := newLAN(t)
	a, mute := n.start(1, nil, echo), testListener(t)
	n.mu.Lock()
	n.at[2] = mute.Addr().String()
	n.mu.Unlock()
	calls := a.peer(2).lanes[laneCall]
	calls.mu.Lock()
	calls.fails = 100
	calls.mu.Unlock()
	calls.redial()
	c, err := mute.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	a.Retry(2)
	if _, err := calls.get(within(t, slowestHandshake/2)); !errs.Has(err, errs.Unavailable) {
		t.Errorf("got %v, want that the peer does not answer", err)
	}
}

func testListener(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// forwardLate forwards one connection, and delays the server's first reply.
func forwardLate(ctx context.Context, l net.Listener, to string, delay time.Duration) {
	in, err := l.Accept()
	if err != nil {
		return
	}
	defer in.Close()
	if out, err := net.Dial("tcp", to); err == nil {
		defer out.Close()
		go io.Copy(out, in)
		if clock.Sleep(ctx, delay) {
			io.Copy(in, out)
		}
	}
}
