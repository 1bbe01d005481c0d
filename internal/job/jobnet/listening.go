package jobnet

import (
	"encoding/binary"
	"net/netip"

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
)

// Accepting reports whether Dial would reach a listening socket at which no connection waits to be accepted. The
// job does not notice the question. The answer is false if the kernel cannot tell.
func (n *Network) Accepting(port uint16) (yes bool) {
	if n == nil {
		return accepting(netip.Addr{}, port)
	}
	err := n.ns.Do(func() error {
		yes = accepting(n.addr, port)
		return nil
	})
	return err == nil && yes
}

func accepting(own netip.Addr, port uint16) bool {
	for _, family := range []struct{ number, addrLen byte }{{unix.AF_INET, 4}, {unix.AF_INET6, 16}} {
		// The library's own query would list every connection too.
		query := make([]byte, diagRequestSize)
		query[0], query[1] = family.number, unix.IPPROTO_TCP
		binary.NativeEndian.PutUint32(query[diagStates:], 1<<unix.BPF_TCP_LISTEN)
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		req.AddRawData(query)
		sockets, _ := req.Execute(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY)
		for _, s := range sockets {
			if len(s) < diagReplySize || binary.BigEndian.Uint16(s[diagPort:]) != port {
				continue
			}
			at, _ := netip.AddrFromSlice(s[diagAddress:][:family.addrLen])
			if at = at.Unmap(); at.IsUnspecified() || at == own || at == netip.AddrFrom4([4]byte{127, 0, 0, 1}) || at == netip.IPv6Loopback() {
				return binary.NativeEndian.Uint32(s[diagQueued:]) == 0
			}
		}
	}
	return false
}
