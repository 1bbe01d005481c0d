package ipam

import (
	"net/netip"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Locate returns the node at which each address of a node or of a running job is.
func Locate(v state.View) (map[netip.Addr]ids.Node, error) {
	all, err := claims(v)
	if err != nil {
		return nil, err
	}
	members, err := v.Members()
	nodes := map[netip.Addr]ids.Node{}
	for _, m := range members {
		if at, bad := netip.ParseAddrPort(m.Addr); bad == nil && m.State.Belongs() {
			nodes[at.Addr()] = m.ID
		}
	}
	for addr, r := range all {
		if node, ended := lastNode(v, r.Value.Job); node != 0 && !ended {
			nodes[addr] = node
		}
	}
	return nodes, err
}
