package rpc

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

func (r *running) idleAfter(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.idle = d
}

func (r *running) linksWith(n ids.Node) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.live[n])
}

func echoAll(e *Endpoint) {
	echo(e)
	e.HandleStream("echo", func(_ context.Context, _ ids.Node, c net.Conn) { io.Copy(c, c) })
}

func TestIdleLinksAreSilentAndThenClosed(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	n := newLAN(t)
	var casts atomic.Int64
	a, b := n.start(1, nil, echo), n.start(2, nil, echoAll)
	b.HandleCast("note", func(ids.Node, []byte, []byte) { casts.Add(1) })
	ctx := within(t, time.Minute)
	use := func() net.Conn {
		t.Helper()
		want := casts.Load() + 1
		for _, method := range []string{"echo", "bulk"} {
			if _, err := a.Call(ctx, 2, method, nil, nil, nil); err != nil {
				t.Fatal(err)
			}
		}
		c, err := a.Dial(ctx, 2, "echo")
		if err != nil || a.Cast(2, "note", nil, nil) != nil {
			t.Fatal(err)
		}
		until(t, 10*time.Second, "the cast arrives", func() bool { return casts.Load() == want })
		return c
	}
	use().Close()
	sent, since := uint64(0), time.Now()
	until(t, 30*time.Second, "nothing is sent for longer than a silent peer is tolerated", func() bool {
		if now := a.count.sent.Load() + b.count.sent.Load(); now != sent {
			sent, since = now, time.Now()
		}
		return time.Since(since) > goneAfter+2*watchTick
	})
	if a.linksWith(2) != 4 || b.linksWith(1) != 4 {
		t.Fatalf("%d and %d links are left of 4", a.linksWith(2), b.linksWith(1))
	}

	stream := use()
	a.idleAfter(2 * watchTick)
	until(t, 10*time.Second, "only the link with a stream is left", func() bool { return a.linksWith(2) == 1 && b.linksWith(1) == 1 })
	if _, err := stream.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(stream, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	stream.Close()
	until(t, 10*time.Second, "no link is left", func() bool { return !a.Connected(2) && !b.Connected(1) })
	if f, failing := a.Failing(2); failing {
		t.Errorf("an idle peer is failing: %v", f.Err)
	}
	if lost := a.count.lost.Load(); lost != 0 {
		t.Errorf("%d idle links count as lost", lost)
	}

	b.idleAfter(2 * watchTick)
	b.Keep(func() []ids.Node { return []ids.Node{1} })
	until(t, 10*time.Second, "a kept peer is connected", func() bool { return b.Connected(1) })
	_, made := b.Reached(1)
	use().Close()
	until(t, 10*time.Second, "only the kept link is left", func() bool { return b.linksWith(1) == 1 })
	if _, when := b.Reached(1); when != made {
		t.Error("the kept link was replaced")
	}
}

// The pauses of the callers are about as long as the idle time, so many calls meet a link that is being closed.
func TestClosingIdleLinksFailsNoCall(t *testing.T) {
	t.Parallel()
	n := newLAN(t)
	a := n.start(1, nil, nil)
	n.start(2, nil, echo)
	a.idleAfter(time.Millisecond)
	ctx, done := within(t, time.Minute), make(chan struct{})
	var closed atomic.Int64
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(done)
	wg.Go(func() {
		for ln := a.peer(2).lanes[laneCall]; ; time.Sleep(50 * time.Microsecond) {
			select {
			case <-done:
				return
			default:
			}
			ln.mu.Lock()
			l := ln.link
			ln.mu.Unlock()
			if l != nil && l.alive() && a.closeIfIdle(l) {
				closed.Add(1)
			}
		}
	})
	for i := 0; closed.Load() < 50; i++ {
		if _, err := a.Call(ctx, 2, "echo", nil, nil, nil); err != nil {
			t.Fatalf("call %d, after %d closes: %v", i, closed.Load(), err)
		}
		time.Sleep(time.Duration(i%20) * 100 * time.Microsecond)
	}
}

func TestAClientKeepsOnlyItsServers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	n := newLAN(t)
	server, other := n.start(1, nil, echoAll), n.start(2, nil, echoAll)
	client := n.start(3, holderAs(t, n.ca, 3, pki.RoleClient, time.Now()), func(e *Endpoint) {
		echo(e)
		e.lis.Close()
		e.lis, e.idle, e.cfg.Servers = nil, 2*watchTick, func() []ids.Node { return []ids.Node{1} }
	})
	ctx := within(t, time.Minute)
	for range 2 {
		if _, err := client.Call(ctx, 2, "bulk", nil, nil, nil); err != nil {
			t.Fatal(err)
		}
		if _, err := client.Call(ctx, 2, "echo", nil, nil, nil); err != nil {
			t.Fatal(err)
		}
		stream, err := client.Dial(ctx, 2, "echo")
		if err != nil {
			t.Fatal(err)
		}
		until(t, 10*time.Second, "the bulk link is closed", func() bool { return client.linksWith(2) == 2 })
		if _, err := other.Call(ctx, 3, "echo", nil, nil, nil); err != nil {
			t.Fatalf("a node with a stream cannot call back: %v", err)
		}
		stream.Close()
		until(t, 10*time.Second, "the client leaves the other node", func() bool { return !other.Connected(3) })
		if _, err := server.Call(ctx, 3, "echo", nil, nil, nil); err != nil {
			t.Fatalf("the server cannot call: %v", err)
		}
	}
}
