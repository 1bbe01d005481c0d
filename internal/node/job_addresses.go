package node

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// openAddresses builds the allocator of LAN addresses, before the manager.
func (n *Node) openAddresses() {
	n.job.addresses = ipam.New(ipam.Config{Self: n.id, State: n.state, RPC: n.ep, Reserved: serviceWithAddress,
		Has: func(id ids.Job) bool { return n.job.manager == nil || n.job.manager.MayHave(id) }})
}

func serviceWithAddress(v state.View, addr string) (string, error) {
	objects, err := v.Objects(state.ServiceObject)
	for _, o := range objects {
		s, err := servicestate.Decode(o)
		if err != nil { // it gets no floating address either
			continue
		}
		for _, version := range s.Active() {
			if version.Address == addr {
				return o.Name, nil
			}
		}
	}
	return "", err
}
