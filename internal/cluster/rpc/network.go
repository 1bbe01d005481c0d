package rpc

import (
	"context"
	"net"
)

// Network makes the connections below TLS. Addresses have the form host:port.
type Network interface {
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP is the machine's network.
var TCP Network = tcp{}

type tcp struct{}

func (tcp) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

func (tcp) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// Network returns the network that the endpoint uses.
func (e *Endpoint) Network() Network { return e.cfg.Network }
