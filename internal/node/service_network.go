package node

import (
	"slices"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/names"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/proxy"
)

// openServiceNetwork builds the parts through which services are reached, after openShares.
func (n *Node) openServiceNetwork(*cleanup) error {
	s, dial := &n.svc, n.job.manager.DialJob
	s.endpoints = &endpoints.Watcher{State: n.state, Log: n.part("endpoints")}
	s.probe = probe.New(probe.Config{RPC: n.ep, Services: &s.endpoints.Current, Dial: dial, Listening: n.job.manager.JobListening,
		Command: n.job.manager.ContainerHealth, Log: n.part("probe")})
	s.proxy = proxy.New(proxy.Config{
		RPC: n.ep, Services: &s.endpoints.Current, Sync: s.endpoints.Sync, Healthy: s.probe.Healthy, Dial: dial,
		Running: n.tracker.Running, Down: n.tracker.Down, Majority: watchedCluster{n}.Majority, Patience: n.catalog.Patience, Log: n.part("proxy"),
		Router: s.router, Floating: s.floating, View: n.state.View, Vacate: n.job.addresses.Vacate, MayHold: n.mayHoldAddresses,
	})
	cfg := names.Config{
		Self: n.id, Services: &s.endpoints.Current, Members: n.catalog.Members, Alive: n.tracker.Alive, Drained: n.catalog.Drained,
		Blocked: s.proxy.Blocked, BlockedOnNodes: s.proxy.BlockedOnNodes, Log: n.part("names"),
		Tag: "unum " + n.file.Cluster[:8] + "-" + n.id.String(), HostsFile: n.cfg.Names.HostsFile, DNSAddr: n.cfg.Names.DNSAddr,
	}
	if n.cfg.FS == disk.Real { // jobs cannot mount a file of a simulated disk
		cfg.ImageFile = n.cfg.dir().Join(datadir.FileHosts)
	}
	s.names = names.New(cfg)
	n.job.manager.Networks().Serve(s.proxy, s.names.Resolve)
	return nil
}

// mayHoldAddresses reports whether this node should compete for the services' floating addresses. Compute-only nodes
// do not, because they may sleep. A drained node does only if no other is left.
func (n *Node) mayHoldAddresses() bool {
	inService := func(p ids.Node) bool { return !n.catalog.Drained(p) }
	return n.catalog.KeepsFiles(n.id) && (inService(n.id) || !slices.ContainsFunc(n.tracker.LiveStores(), inService))
}
