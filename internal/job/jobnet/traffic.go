package jobnet

import (
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Flow is the counters of one TCP connection to another address.
type Flow struct {
	Peer      netip.Addr
	Bytes     uint64        // in both directions
	In, Out   uint32        // segments with data; they wrap around
	RoundTrip time.Duration // the shortest of late, so without the peer's time to think
}

// Flows returns a job's established connections by the kernel's number for their sockets.
func (n *Network) Flows() (map[[2]uint32]Flow, error) {
	flows := map[[2]uint32]Flow{}
	return flows, n.ns.Do(func() error {
		v4, err := netlink.SocketDiagTCPInfo(unix.AF_INET)
		v6, _ := netlink.SocketDiagTCPInfo(unix.AF_INET6) // the kernel may lack IPv6
		for _, s := range append(v4, v6...) {
			peer, _ := netip.AddrFromSlice(s.InetDiagMsg.ID.Destination)
			if t, peer := s.TCPInfo, peer.Unmap(); t != nil && s.InetDiagMsg.State == netlink.TCP_ESTABLISHED && peer != n.addr && !peer.IsLoopback() {
				flows[s.InetDiagMsg.ID.Cookie] = Flow{peer, t.Bytes_acked + t.Bytes_received, t.Data_segs_in, t.Data_segs_out, time.Duration(t.Min_rtt) * time.Microsecond}
			}
		}
		return err
	})
}
