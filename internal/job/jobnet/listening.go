package jobnet

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The layout of inet_diag_req_v2 and inet_diag_msg.
const (
	diagRequestSize = 56 // bytes
	diagStates      = 4  // offset of the mask of TCP states

	diagReplySize = 72 // bytes
	diagPort      = 4  // offset of the local port
	diagAddress   = 8  // offset of the local address
	diagQueued    = 56 // offset of the length of the accept queue
	diagBacklog   = 60 // offset of its limit
)

// Listening returns the TCP ports at which Dial would reach a socket, and whether each has space for another
// connection. The job does not notice the question.
func (n *Network) Listening() (ports map[uint16]bool, err error) {
	ports = map[uint16]bool{}
	if n == nil {
		return ports, listening(ports, n.serverAddrs())
	}
	return ports, n.ns.Do(func() error { return listening(ports, n.serverAddrs()) })
}

func listening(ports map[uint16]bool, own []netip.Addr) error {
	for _, family := range []struct{ number, addrLen byte }{{unix.AF_INET, 4}, {unix.AF_INET6, 16}} {
		// The library's own query would list every connection too.
		query := make([]byte, diagRequestSize)
		query[0], query[1] = family.number, unix.IPPROTO_TCP
		binary.NativeEndian.PutUint32(query[diagStates:], 1<<unix.BPF_TCP_LISTEN)
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		req.AddRawData(query)
		sockets, err := req.Execute(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY)
		if err != nil {
			return err
		}
		for _, s := range sockets {
			if len(s) < diagReplySize {
				continue
			}
			at, _ := netip.AddrFromSlice(s[diagAddress:][:family.addrLen])
			if port := binary.BigEndian.Uint16(s[diagPort:]); at.IsUnspecified() || slices.Contains(own, at.Unmap()) {
				ports[port] = ports[port] || binary.NativeEndian.Uint32(s[diagQueued:]) <= binary.NativeEndian.Uint32(s[diagBacklog:])
			}
		}
	}
	return nil
}
