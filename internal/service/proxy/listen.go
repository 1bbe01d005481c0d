package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

const (
	// keepAliveSeconds is the time before and between the probes that find vanished clients.
	keepAliveSeconds = 15
	// dnsPort is opened on each address separately, because systemd-resolved and the like have it on the loopback.
	dnsPort = 53
)

// ownAddrs returns the addresses of this node.
func ownAddrs() (all []netip.Addr, _ error) {
	own, err := net.InterfaceAddrs()
	for _, a := range own {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLinkLocalUnicast() {
			all = append(all, p.Addr())
		}
	}
	return all, err
}

// sockets are the listeners of one public port: a *net.TCPListener or a *net.UDPConn for each address.
type sockets map[netip.Addr]io.Closer

func (s sockets) close() {
	for _, l := range s {
		l.Close()
	}
}

// bind opens the sockets that a port lacks, passes them to serve, and closes those of addresses that the node has lost.
// store is nil if the sockets are only tried.
func (p *Proxy) bind(store *fdstore.Store, b servicestate.Binding, open sockets, serve func(io.Closer)) (failed error) {
	wanted := map[netip.Addr]bool{b.Addr: true} // false: only if it is free
	if b.Port == dnsPort && b.Wildcard() {
		own, err := ownAddrs()
		if err != nil {
			return err
		}
		clear(wanted)
		for _, a := range own {
			if b.Covers(servicestate.Binding{Addr: a, Port: b.Port, UDP: b.UDP}) {
				wanted[a] = !a.IsLoopback()
			}
		}
	}
	for a, l := range open {
		if _, ok := wanted[a]; !ok {
			l.Close()
			delete(open, a)
		}
	}
	for a, required := range wanted {
		if b.Addr = a; open[a] != nil {
			continue
		}
		if l, err := p.listen(store, b); err == nil {
			open[a] = l
			serve(l)
		} else if required && (failed == nil || err.Error() < failed.Error()) { // the same one in each round
			failed = err
		}
	}
	return failed
}

// listen opens one socket. The node need not have its address, which may float or be another node's.
func (p *Proxy) listen(store *fdstore.Store, b servicestate.Binding) (l io.Closer, err error) {
	host, family := p.cfg.Host, ""
	if b.Addr.Is4() {
		host, family = b.Addr.String(), "4"
	} else if b.Addr.Is6() {
		host, family = b.Addr.String(), "6"
	}
	config := net.ListenConfig{KeepAlive: -1, Control: func(network, _ string, c syscall.RawConn) error {
		return control(c, func(fd int) error { return setOptions(fd, network) })
	}}
	config.SetMultipathTCP(false) // it has no socket filters
	at := net.JoinHostPort(host, strconv.Itoa(int(b.Port)))
	if key := "service port" + family + " " + at; b.UDP {
		l, err = store.ListenPacket(key, func() (net.PacketConn, error) { return config.ListenPacket(context.Background(), "udp"+family, at) })
	} else {
		l, err = store.Listen(key, func() (net.Listener, error) { return config.Listen(context.Background(), "tcp"+family, at) })
	}
	if errors.Is(err, unix.EADDRINUSE) {
		return nil, fmt.Errorf("port %v is in use on %v", b, p.self)
	} else if err != nil {
		return nil, fmt.Errorf("port %v cannot be opened on %v: %w", b, p.self, err)
	}
	return l, nil
}

// setOptions prepares a listener. Connections inherit its options, which saves system calls for each.
func setOptions(fd int, network string) (err error) {
	set := func(level, name, value int) { err = errors.Join(err, unix.SetsockoptInt(fd, level, name, value)) }
	switch set(unix.SOL_IP, unix.IP_FREEBIND, 1); network {
	case "udp6":
		set(unix.SOL_IPV6, unix.IPV6_RECVPKTINFO, 1)
		fallthrough
	case "udp4":
		set(unix.SOL_IP, unix.IP_PKTINFO, 1)
		return err
	}
	set(unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
	set(unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, keepAliveSeconds)
	set(unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, keepAliveSeconds)
	return errors.Join(err, unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
}
