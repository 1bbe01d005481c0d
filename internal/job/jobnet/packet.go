package jobnet

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// The layout of IPv4, TCP and UDP headers.
const (
	ipHeader      = 20 // bytes without options
	ipProtocol    = 9  // offset
	ipSource      = 12 // offset
	ipDestination = 16 // offset

	tcpHeader   = 20 // bytes without options
	tcpSequence = 4  // offset
	tcpAck      = 8  // offset
	tcpLength   = 12 // offset
	tcpFlags    = 13 // offset
	tcpChecksum = 16 // offset

	flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10 // of TCP

	udpHeader = 8        // bytes
	maxPacket = 64 << 10 // bytes
)

// ends are the addresses of a packet.
type ends struct{ from, to netip.AddrPort }

func (e ends) reverse() ends { return ends{e.to, e.from} }

// parseSYN returns a copy of a packet's TCP header, or nil. Data in a SYN is left out; the client sends it again.
func parseSYN(packet []byte) (e ends, syn []byte) {
	if len(packet) < ipHeader {
		return e, nil
	}
	start := int(packet[0]&0x0f) * 4
	if start < ipHeader || len(packet) < start+tcpHeader {
		return e, nil
	}
	syn = packet[start:]
	size := int(syn[tcpLength]>>4) * 4
	if size < tcpHeader || size > len(syn) || syn[tcpFlags]&(flagSYN|flagACK) != flagSYN {
		return e, nil
	}
	end := func(addr, port []byte) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(addr)), binary.BigEndian.Uint16(port))
	}
	return ends{end(packet[ipSource:], syn), end(packet[ipDestination:], syn[2:])}, slices.Clone(syn[:size])
}

// refusal returns the TCP header of the reset that answers a SYN.
func refusal(syn []byte) []byte {
	h := make([]byte, tcpHeader)
	binary.BigEndian.PutUint32(h[tcpAck:], binary.BigEndian.Uint32(syn[tcpSequence:])+1)
	h[tcpLength], h[tcpFlags] = tcpHeader/4<<4, flagRST|flagACK
	return h
}

// packet sets the addresses and ports. The kernel completes the IP header.
func (e ends) packet(protocol byte, header, data []byte) []byte {
	p := slices.Concat([]byte{0x45, 0, 0, 0, 0, 0, 0, 0, 64, protocol, 0, 0}, e.from.Addr().AsSlice(), e.to.Addr().AsSlice(), header, data)
	binary.BigEndian.PutUint16(p[ipHeader:], e.from.Port())
	binary.BigEndian.PutUint16(p[ipHeader+2:], e.to.Port())
	return p
}

func (e ends) tcp(header []byte) []byte {
	p := e.packet(unix.IPPROTO_TCP, header, nil)
	field := p[ipHeader+tcpChecksum:][:2]
	clear(field)
	sum := unix.IPPROTO_TCP + uint32(len(header))
	for word := range slices.Chunk(p[ipSource:], 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(field, ^uint16(sum))
	return p
}

// udp omits the optional checksum, since the packet never leaves memory.
func (e ends) udp(data []byte) []byte {
	header := make([]byte, udpHeader)
	binary.BigEndian.PutUint16(header[4:], uint16(udpHeader+len(data)))
	return e.packet(unix.IPPROTO_UDP, header, data)
}
