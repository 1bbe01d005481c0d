package proxy

import (
	"net"
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	// maxDatagram is more bytes than UDP can carry.
	maxDatagram = 1<<16 - 1
	// maxControl is enough bytes for the packet information of both IP versions.
	maxControl = 128
)

var datagramBuffers = sync.Pool{New: func() any { return new([maxControl + maxDatagram]byte) }}

// eachDatagram reads c until it is closed. It holds no buffer while it waits, because thousands of sockets may do so.
func eachDatagram(c *net.UDPConn, handle func(data, control []byte, from unix.Sockaddr)) {
	raw, _ := c.SyscallConn() // fails only for nil
	for {
		var buf *[maxControl + maxDatagram]byte
		var n, size int
		var from unix.Sockaddr
		var err error
		closed := raw.Read(func(fd uintptr) bool {
			buf = datagramBuffers.Get().(*[maxControl + maxDatagram]byte)
			if n, size, _, from, err = unix.Recvmsg(int(fd), buf[maxControl:], buf[:maxControl], 0); err != nil {
				datagramBuffers.Put(buf)
				buf = nil
			}
			return err != unix.EAGAIN
		})
		if closed != nil {
			return
		}
		if buf != nil { // an error is an ICMP message about an earlier datagram
			handle(buf[maxControl:][:n], buf[:size], from)
			datagramBuffers.Put(buf)
		}
	}
}

// receive serves a socket of a public UDP port.
func (pt *port) receive(c *net.UDPConn) {
	raw, _ := c.SyscallConn() // fails only for nil
	eachDatagram(c, func(data, control []byte, from unix.Sockaddr) {
		var client netip.AddrPort
		var back func() unix.Sockaddr // a copy, because sending modifies it
		switch a := from.(type) {
		case *unix.SockaddrInet4:
			client, back = netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)), func() unix.Sockaddr { return new(*a) }
		case *unix.SockaddrInet6:
			client, back = netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port)), func() unix.Sockaddr { return new(*a) }
		default:
			return
		}
		local, source := arrivedAt(control)
		reply := func(data []byte) {
			raw.Control(func(fd uintptr) {
				if unix.Sendmsg(int(fd), data, source, back(), 0) != nil {
					pt.proxy.dropped.Add(1)
				}
			})
		}
		key := flowKey{from: client, to: netip.AddrPortFrom(local, pt.via.Public.Port)}
		pt.proxy.udp.enter(flow{key: key, service: pt.routes.Load().service, via: pt.via, client: client.Addr(), reply: reply}, data)
	})
}

// arrivedAt returns the node's address that a datagram was sent to, and the control message for replying from it.
// Clients ignore a reply from any other.
func arrivedAt(control []byte) (local netip.Addr, source []byte) {
	messages, _ := unix.ParseSocketControlMessage(control) // without them the route chooses the source
	for _, m := range messages {
		if m.Header.Level == unix.SOL_IP && len(m.Data) >= unix.SizeofInet4Pktinfo {
			addr := [4]byte(m.Data[4:])
			return netip.AddrFrom4(addr), unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: addr})
		} else if m.Header.Level == unix.SOL_IPV6 && len(m.Data) >= unix.SizeofInet6Pktinfo {
			addr := [16]byte(m.Data)
			local, source = netip.AddrFrom16(addr), unix.PktInfo6(&unix.Inet6Pktinfo{Addr: addr})
		}
	}
	return local, source
}
