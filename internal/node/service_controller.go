package node

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

// openServices builds the controller of the services and its part of the control API, after openServiceNetwork.
func (n *Node) openServices(*cleanup) error {
	s, j := &n.svc, &n.job
	s.controller = controller.New(controller.Config{
		Log: n.part("services"), Clock: n.cfg.Clock, State: n.state, Cluster: n.catalog, Scheduler: j.scheduler, Registry: j.registry,
		Home: j.home, Manager: j.manager, Alive: n.runsReplicas, Health: s.probe.Status, Drain: s.proxy.Drain, Events: n.events.recorder,
	})
	s.api = serviceapi.New(serviceapi.Config{
		Self: n.id, RPC: n.ep, State: n.state, Callers: n.callers, Controller: s.controller, Home: j.home, Network: s.proxy, MayUseHost: s.certs.MayUse,
		MostMemory: j.scheduler.MostMemory, People: n.fs.people.Map, Resolve: n.catalog.ByName, Secure: jobFiles{n.fs.tree, &n.fs}.Secure,
	})
	serviceapi.ServeExec(n.ep, j.manager)
	api.RegisterServicesServer(n.calls, s.api)
	n.openVMs()
	return nil
}
