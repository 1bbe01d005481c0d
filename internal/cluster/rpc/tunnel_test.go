package rpc

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

func TestTunnelNeedsPermissionAndMembership(t *testing.T) {
	t.Parallel()
	n := newLAN(t)
	n.permit = func(p pki.Peer, _ string) error {
		if p.Node == 3 {
			return errs.Unauthorized.Err()
		}
		return nil
	}
	server := n.start(1, nil, func(e *Endpoint) {
		e.HandleTunnel(ServiceTunnel, func(context.Context, ids.Node, net.Conn) {})
		e.HandleTunnel(SocketTunnel, func(_ context.Context, _ ids.Node, c net.Conn) { io.Copy(c, c) })
	})
	if _, err := n.start(3, nil, nil).Tunnel(t.Context(), 1, SocketTunnel); err == nil {
		t.Error("a node without permission got a tunnel")
	}
	c, err := n.start(2, nil, nil).Tunnel(t.Context(), 1, SocketTunnel)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	got := make([]byte, 2)
	io.WriteString(c, "hi")
	if _, err := io.ReadFull(c, got); string(got) != "hi" {
		t.Fatalf("echo: %q, %v", got, err)
	}
	n.mu.Lock()
	n.out[2] = true
	n.mu.Unlock()
	testenv.Await(t, "the tunnel of a former member ends", func() bool { return server.tunnels.Load() == 0 })
}
