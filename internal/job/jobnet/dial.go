package jobnet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// Call describes a connection to a job.
type Call struct {
	Port   uint16
	UDP    bool
	Client netip.Addr // the source that a job with a private network sees; zero: its own address
	Peer   bool       // Client is the address of a service in the job's application
	Guest  bool       // the job is a virtual machine
}

var (
	localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	// standIns has the sources of clients whose own address cannot be shown. It is reserved for benchmarks, so
	// it is neither private nor on the Internet.
	standIns = netip.MustParsePrefix("198.18.0.0/15")
	// guestSubnet is QEMU's network for a guest, which would look for a client in it on its own link.
	guestSubnet = netip.MustParsePrefix("10.0.2.0/24")
)

// Dial connects to a TCP port of the job on nobody's behalf.
func (n *Network) Dial(ctx context.Context, port uint16) (net.Conn, error) {
	return n.DialFor(ctx, Call{Port: port})
}

// DialFor returns a *net.TCPConn or a *net.UDPConn.
func (n *Network) DialFor(ctx context.Context, call Call) (net.Conn, error) {
	if n != nil && n.ipv6 && !call.UDP && call.Client.Is6() && call.Client.IsGlobalUnicast() {
		if c, err := n.dial(ctx, call, call.Client, netip.IPv6Loopback()); err == nil {
			return c, nil
		}
	}
	addrs := n.serverAddrs()
	if call.UDP && !call.Peer && n != nil {
		addrs = []netip.Addr{n.replySource(n.source(call))}
	} else if call.Guest && !call.Client.IsValid() {
		addrs = []netip.Addr{localhost} // QEMU shows it as the guest's gateway, which needs no route
	}
	var refused error
	for _, to := range addrs {
		var from netip.Addr
		if !to.IsLoopback() { // such a server is configured for local clients only
			from = n.source(call)
		}
		c, err := n.dial(ctx, call, from, to)
		if err == nil || refused == nil && !errors.Is(err, syscall.ECONNREFUSED) {
			return c, err
		}
		refused = cmp.Or(refused, err)
	}
	return nil, refused
}

// serverAddrs returns where the job's servers may listen. The loopback comes last, because many servers trust their
// local clients. In an application it is out of reach, as under Docker.
func (n *Network) serverAddrs() []netip.Addr {
	if n == nil {
		return []netip.Addr{localhost, netip.IPv6Loopback()}
	} else if n.spec.Member == nil {
		return []netip.Addr{n.addr, localhost, netip.IPv6Loopback()}
	}
	addrs := []netip.Addr{parseAddr(n.spec.Member.Address)}
	for _, static := range n.spec.Member.Static {
		addrs = append(addrs, parseAddr(static))
	}
	return append(addrs, n.addr)
}

// replySource returns the address from which the job's routes send a datagram to a client. A request to another of its
// addresses would get no reply from a server that listens on all.
func (n *Network) replySource(client netip.Addr) netip.Addr {
	if n.spec.Member == nil || !client.IsValid() {
		return n.addr
	}
	var chosen netip.Addr
	err := n.ns.Do(func() error {
		c, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(client, 1))) // sends nothing
		if err != nil {
			return err
		}
		chosen = c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		return c.Close()
	})
	if err != nil || !slices.Contains(n.serverAddrs(), chosen) { // no route, or one into a tunnel
		return n.addr
	}
	return chosen
}

// source returns the IPv4 address that stands for a client. No outsider may look like the job itself or a peer.
func (n *Network) source(call Call) netip.Addr {
	client, m := call.Client, n.spec.Member
	switch {
	case !client.IsValid() || !n.private():
		return netip.Addr{}
	case call.Peer:
		return client
	case m != nil && (inAny(subnetsOf(m), client) || m.Internal && call.UDP): // the latter has no route to others
	case call.Guest && guestSubnet.Contains(client):
	case client == localhost, client == netip.IPv6Loopback(), client == n.addr:
		return n.host.gateway()
	case client.Is4() && (client.IsGlobalUnicast() || client.IsLinkLocalUnicast()):
		return client
	}
	sum := sha256.Sum256(client.AsSlice())
	return addr4(binary.BigEndian.Uint32(standIns.Addr().AsSlice()) | binary.BigEndian.Uint32(sum[:])>>standIns.Bits())
}

// dial connects from any address, or from the job's own if that is zero.
func (n *Network) dial(ctx context.Context, call Call, from, to netip.Addr) (c net.Conn, err error) {
	d, network := net.Dialer{KeepAlive: -1}, "tcp" // both ends are on this machine
	if call.UDP {
		network = "udp"
	}
	address := netip.AddrPortFrom(to, call.Port).String()
	if n == nil {
		return d.DialContext(ctx, network, address)
	}
	if from.IsValid() && call.UDP {
		d.LocalAddr = &net.UDPAddr{IP: from.AsSlice()}
	} else if from.IsValid() {
		d.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
	}
	err = n.ns.Visit(func(leave func()) (err error) {
		left := false
		d.Control = func(_, _ string, raw syscall.RawConn) error { // the socket exists
			if left { // Go retries after a connection to itself, and that socket would be the node's
				return syscall.ECONNREFUSED
			}
			left = true
			if leave(); !from.IsValid() {
				return nil
			}
			return setOptions(raw, transparent, option{unix.SOL_SOCKET, unix.SO_MARK, markClient}, option{unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1})
		}
		c, err = d.DialContext(ctx, network, address)
		return err
	})
	return c, err
}

type option struct{ level, name, value int }

var transparent = option{unix.SOL_IP, unix.IP_TRANSPARENT, 1}

func setOptions(raw syscall.RawConn, options ...option) (err error) {
	closed := raw.Control(func(fd uintptr) {
		for _, o := range options {
			err = cmp.Or(err, unix.SetsockoptInt(int(fd), o.level, o.name, o.value))
		}
	})
	return cmp.Or(closed, err)
}
