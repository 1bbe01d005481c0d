package rpc

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// router forwards connections to a server, like a NAT router.
type router struct {
	addr  string
	epoch atomic.Int64 // connections of earlier epochs carry nothing, and are not closed
	down  atomic.Bool  // the same for new connections
	made  atomic.Int64
}

// newRouter starts a router that takes perByte to forward each byte of a connection.
func newRouter(t *testing.T, to string, perByte time.Duration) *router {
	small := func(_, _ string, c syscall.RawConn) error { // so that acknowledgements follow the rate
		return c.Control(func(fd uintptr) {
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 16<<10)
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1400)
		})
	}
	lis, err := (&net.ListenConfig{Control: small}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lis.Close() })
	r := &router{addr: lis.Addr().String()}
	forward := func(dst, src net.Conn, epoch int64) {
		context.AfterFunc(t.Context(), func() { src.Close() })
		for buf := make([]byte, 8<<10); ; {
			n, err := src.Read(buf)
			if r.epoch.Load() != epoch || r.down.Load() {
				return
			}
			if err != nil {
				dst.Close()
				return
			}
			time.Sleep(time.Duration(n) * perByte)
			dst.Write(buf[:n])
		}
	}
	go func() {
		for {
			in, err := lis.Accept()
			if err != nil {
				return
			}
			out, err := (&net.Dialer{Control: small}).Dial("tcp", to)
			if err != nil {
				in.Close()
				continue
			}
			r.made.Add(1)
			go forward(out, in, r.epoch.Load())
			go forward(in, out, r.epoch.Load())
		}
	}()
	return r
}

// behindRouter starts storage node 1 and client node 2, and waits until the client has connected.
func behindRouter(t *testing.T, perByte time.Duration) (server, client *Endpoint, r *router) {
	n := newLAN(t)
	server = n.start(1, nil, echo).Endpoint
	r = newRouter(t, server.Addr().String(), perByte)
	cfg := n.config(2, holderAs(t, n.ca, 2, pki.RoleClient, time.Now()))
	cfg.ListenAddr = server.Addr().String() // in use, so listening would fail
	cfg.Servers = func() []ids.Node { return []ids.Node{1} }
	cfg.Resolve = func(ids.Node) []string { return []string{r.addr} }
	client, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	echo(client)
	var wg sync.WaitGroup
	wg.Go(func() { client.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	until(t, 20*time.Second, "the client connects by itself", func() bool { return client.Connected(1) })
	return server, client, r
}

func TestCallsReachAClient(t *testing.T) {
	server, client, r := behindRouter(t, 0)
	ctx := within(t, time.Minute)
	call := func(size int) {
		t.Helper()
		data := bytes.Repeat([]byte{3}, size)
		if back, err := server.Call(ctx, 2, "echo", nil, data, nil); err != nil || !bytes.Equal(back, data) {
			t.Fatalf("%d bytes: %d came back, %v", size, len(back), err)
		}
	}
	call(bulkFrom + 1)
	if _, err := client.Meet(r.addr); err != nil {
		t.Fatal(err)
	}
	call(1)

	// The server sees none of these connections end.
	for range maxLinksFrom + 1 {
		old, err := client.peer(1).lanes[laneCall].get(ctx)
		if err != nil {
			t.Fatal(err)
		}
		r.epoch.Add(1)
		old.close(lost(1, net.ErrClosed))
		if _, err := client.Call(ctx, 1, "echo", nil, nil, nil); err != nil {
			t.Fatal(err)
		}
		call(1)
	}

	r.down.Store(true)
	until(t, 20*time.Second, "the client notices the outage", func() bool { return !client.Connected(1) })
	for _, method := range []string{"echo", "bulk"} { // waiting for a connection would give Timeout
		if _, err := client.Call(within(t, dialLimit/2), 1, method, nil, nil, nil); !errs.Has(err, errs.Unavailable) {
			t.Errorf("%s without a network: %v", method, err)
		}
	}
	r.down.Store(false)
	until(t, 20*time.Second, "the client reconnects", func() bool { return client.Connected(1) })
	call(1)
}

func TestAClientsStreamsAreBounded(t *testing.T) {
	server, client, _ := behindRouter(t, 0)
	server.HandleStream("hold", func(ctx context.Context, _ ids.Node, _ net.Conn) { <-ctx.Done() })
	for i := range maxClientStreams + 1 {
		if _, err := client.Dial(t.Context(), 1, "hold"); (err == nil) != (i < maxClientStreams) {
			t.Fatalf("stream %d: %v", i, err)
		}
	}
}

// During a long transfer, one side of the bulk link receives nothing but acknowledgements.
func TestSlowTransfersKeepAClientConnected(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	var wg sync.WaitGroup
	for _, c := range []struct {
		method string
		data   []byte
	}{{"bulk", nil}, {"discard", make([]byte, MaxData)}} {
		server, client, r := behindRouter(t, (goneAfter+3*watchTick)/MaxData)
		server.Handle("discard", func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return nil, nil, nil })
		wg.Go(func() {
			if _, err := client.Call(within(t, time.Minute), 1, c.method, nil, c.data, nil); err != nil {
				t.Errorf("%s: %v", c.method, err)
			}
			if made, bulk := r.made.Load(), server.linksFrom(2, laneBulk); made != 2 || bulk != 1 {
				t.Errorf("%s: %d connections were made, and %d bulk links remain; want 2 and 1", c.method, made, bulk)
			}
		})
	}
	wg.Wait()
}

func TestClientCallsAreBoundedByBytes(t *testing.T) {
	const size, fit = 3 << 20, clientBytes / (3 << 20)
	server, client, _ := behindRouter(t, 0)
	release, results := make(chan struct{}), make(chan error)
	server.Handle("hold", func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		select {
		case <-release:
		case <-ctx.Done():
		}
		return 0, nil, ctx.Err()
	})
	call := func() error {
		_, err := client.Call(t.Context(), 1, "hold", 0, make([]byte, size), nil)
		return err
	}
	for range fit + 1 {
		go func() { results <- call() }()
	}
	if err := <-results; !errs.Has(err, errs.Busy) {
		t.Errorf("the call beyond the limit: %v", err)
	}
	close(release)
	for range fit {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
	if err := call(); err != nil {
		t.Errorf("after the others have ended: %v", err)
	}
}

// All calls are admitted before the first has a reply.
func TestUnreadRepliesAreBounded(t *testing.T) {
	const calls = 4 * clientReplyBytes / MaxData
	server, client, r := behindRouter(t, 0)
	var admitted atomic.Int64
	reply, release := make([]byte, MaxData), make(chan struct{})
	server.Handle("large", func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		admitted.Add(1)
		select {
		case <-release:
		case <-ctx.Done():
		}
		return nil, reply, nil
	})
	for range calls {
		go client.Call(t.Context(), 1, "large", nil, nil, nil)
	}
	until(t, time.Minute, "all calls are admitted", func() bool { return admitted.Load() == calls })
	l := server.peer(2).lanes[laneCall].accepted.Load()
	r.down.Store(true)
	close(release)
	until(t, time.Minute, "the excess is dropped while the link lasts", func() bool {
		l.raw.excuse()
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.hands) == 0 && l.bytes.Load() < clientReplyBytes+MaxData && l.alive()
	})
}
