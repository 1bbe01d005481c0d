package node

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/vmapi"
)

// openVMs builds the control API of virtual machines on that of services.
func (n *Node) openVMs() {
	api.RegisterVMsServer(n.calls, vmapi.New(vmapi.Config{
		Self: n.id, RPC: n.ep, State: n.state, Callers: n.callers, Services: n.svc.api, Home: n.job.home, Manager: n.job.manager, Addresses: n.job.addresses,
		Files: n.fs.direct, Mount: n.cfg.Mount, Session: func(v ids.Volume) bool { return n.catalog.Settings(v).Session },
	}))
}
