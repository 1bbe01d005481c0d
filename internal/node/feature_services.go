package node

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/names"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/proxy"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/serviceapi"
	"github.com/unum-os/unum/internal/service/vmapi"
)

// openSchedules builds the servers of schedules and secrets.
func openSchedules(s *serverParts) (feature, error) {
	store := func(kind state.ObjectKind) owned.Store {
		return owned.Store{Kind: kind, State: s.state, Callers: s.callers, Users: s.provided.shares}
	}
	s.provided.secrets = &secret.Server{Store: store(state.SecretObject), Key: s.key, Clock: s.cfg.Clock}
	s.provided.schedules = schedule.New(schedule.Config{
		Log: s.log("schedule"), Store: store(state.ScheduleObject), Volumes: s.fs.volumes, Prepare: s.job.queue.Prepare,
		Now: s.clusterTime,
	})
	api.RegisterSecretsServer(s.calls, s.provided.secrets)
	api.RegisterSchedulesServer(s.calls, s.provided.schedules)
	return feature{parts: []part{{"schedules", s.provided.schedules.Serve}}, checks: []health.Check{s.provided.schedules.ReportHealth}}, nil
}

// openHTTPS builds the parts that serve host names. They call the proxy, which is built next.
func openHTTPS(s *serverParts) (feature, error) {
	p := &s.provided
	p.certs = certs.New(certs.Config{
		Log: s.log("certificates"), Clock: s.cfg.Clock, Key: s.key, CA: p.tls.CA, RPC: s.ep, State: s.state, Callers: s.callers,
		Users: p.shares, Events: s.events.recorder, Running: s.tracker.Running, Resolve: s.catalog.ByName,
		SyncPorts: func(ctx context.Context) error { return p.proxy.SyncPorts(ctx) },
		Now:       s.clusterTime,
	})
	p.router = router.New(router.Config{
		Log: s.log("https"), Certificate: p.certs.Certificate, Challenge: p.certs.Challenge,
		Routed: func(host string) bool { return p.endpoints.Table().ByHost[host] != nil },
		Dial: func(ctx context.Context, host string, client netip.Addr, retired func()) (net.Conn, error) {
			return p.proxy.DialHost(ctx, host, client, retired)
		},
	})
	api.RegisterHTTPSServer(s.calls, p.certs)
	return feature{parts: []part{{"certificates", p.certs.Run}, {"https", p.router.Run}},
		checks: []health.Check{p.certs.ReportHealth}, collectors: slices.Concat(p.router.Collectors(), p.certs.Collectors())}, nil
}

// openServiceNetwork builds the parts through which services are reached.
func openServiceNetwork(s *serverParts) (feature, error) {
	p := &s.provided
	dial := s.job.manager.DialJob
	p.endpoints = &endpoints.Watcher{State: s.state, Log: s.log("endpoints")}
	p.endpoints.Load() // the previous daemon's clients must not meet an empty table; Run reports a failure
	p.probe = probe.New(probe.Config{RPC: s.ep, Services: &p.endpoints.Current, Dial: dial, Listening: s.job.manager.JobListening,
		Command: s.job.manager.ContainerHealth, Log: s.log("probe")})
	p.proxy = proxy.New(proxy.Config{
		RPC: s.ep, Services: &p.endpoints.Current, Sync: p.endpoints.Sync, Healthy: p.probe.Healthy, Dial: dial,
		Running: s.tracker.Running, Down: s.tracker.Down, Majority: s.job.watchedMembers().Majority, Patience: s.catalog.Patience, Log: s.log("proxy"),
		Store: &s.sockets, Router: p.router, Reserved: p.certs.Reserved,
		Floating: p.floating, View: s.state.View, Vacate: s.job.addresses.Vacate, MayHold: func() bool { return mayHoldAddresses(s.memberParts) },
	})
	cfg := names.Config{
		Self: s.id, Services: &p.endpoints.Current, Members: s.catalog.Members, Alive: s.tracker.Alive, Drained: s.catalog.Drained,
		Sockets: &s.sockets, Blocked: p.proxy.Blocked, BlockedOnNodes: p.proxy.BlockedOnNodes, Log: s.log("names"),
		Tag: "unum " + s.file.Cluster[:8] + "-" + s.id.String(), HostsFile: s.cfg.Names.HostsFile, DNSAddr: s.cfg.Names.DNSAddr,
	}
	if s.cfg.FS == disk.Real { // jobs cannot mount a file of a simulated disk
		cfg.ImageFile = s.cfg.dir().Join(datadir.FileHosts)
	}
	publisher := names.New(cfg)
	s.job.manager.Networks().Serve(p.proxy, publisher.Resolve, &s.sockets)
	return feature{parts: []part{{"endpoints", p.endpoints.Run}, {"probe", p.probe.Run}, {"names", publisher.Run}, {"proxy", p.proxy.Run}},
		checks: []health.Check{p.proxy.ReportHealth, publisher.ReportHealth}, collectors: p.proxy.Collectors()}, nil
}

// openServices builds the controller of the services and its part of the control API.
func openServices(s *serverParts) (feature, error) {
	p := &s.provided
	p.controller = controller.New(controller.Config{
		Log: s.log("services"), Clock: s.cfg.Clock, State: s.state, Cluster: s.catalog, Scheduler: s.job.scheduler, Registry: s.job.registry,
		Home: s.job.home, Manager: s.job.manager, Alive: s.job.runsReplicas, Health: p.probe.Status, Drain: p.proxy.Drain, Events: s.events.recorder,
		Tracker: s.tracker, RPC: s.ep, Restarting: s.job.restarts.Expected,
	})
	p.services = serviceapi.New(serviceapi.Config{
		Self: s.id, RPC: s.ep, State: s.state, Callers: s.callers, Controller: p.controller, Home: s.job.home, Network: p.proxy, MayUseHost: p.certs.MayUse,
		MostMemory: s.job.scheduler.MostMemory, People: s.fs.people.Map, Resolve: s.catalog.ByName, Secure: s.job.files.Secure,
	})
	p.services.ServeExec(s.job.manager)
	api.RegisterServicesServer(s.calls, p.services)
	return feature{parts: []part{{"services", p.controller.Run}}, checks: []health.Check{p.controller.ReportHealth}, collectors: p.controller.Collectors()}, nil
}

// openVMs builds the control API of virtual machines on that of services.
func openVMs(s *serverParts) (feature, error) {
	api.RegisterVMsServer(s.calls, vmapi.New(vmapi.Config{
		Self: s.id, RPC: s.ep, State: s.state, Callers: s.callers, Services: s.provided.services, Home: s.job.home, Manager: s.job.manager, Addresses: s.job.addresses,
		Files: s.fs.direct, Mount: s.cfg.Mount, Session: s.isSessionVolume,
	}))
	return feature{}, nil
}

// mayHoldAddresses reports whether this node should compete for the services' floating addresses. Compute-only nodes
// do not, because they may sleep. A drained node does only if no other is left.
func mayHoldAddresses(m *memberParts) bool {
	inService := func(p ids.Node) bool { return !m.catalog.Drained(p) }
	return m.catalog.KeepsFiles(m.id) && (inService(m.id) || !slices.ContainsFunc(m.tracker.LiveStores(), inService))
}
