package node

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/site/mirrors"
)

// openSites builds the mirrors, and the control API of everything that deals with other sites.
func openSites(s *serverParts) (feature, error) {
	service := mirrors.New(mirrors.Config{
		Self: s.id, Log: s.log("mirrors"), Clock: s.cfg.Clock, RPC: s.ep, State: s.state, Catalog: s.catalog, Replicas: s.replicas, Callers: s.callers,
		Sites: s.store.links, Volumes: s.fs.volumes, Blocks: s.store.blocks.Client, Tree: s.fs.tree, Files: s.fs.direct, People: s.fs.people.Map,
	})
	api.RegisterSitesServer(s.calls, s.store.links)
	api.RegisterMirrorsServer(s.calls, service)
	api.RegisterDataPolicyServer(s.calls, &datapolicy.Server{State: s.state, Catalog: s.catalog, Callers: s.callers, Sites: func() (all []datapolicy.Subject) {
		links, _ := s.store.links.Links()
		for _, l := range links {
			all = append(all, l.Subject())
		}
		return all
	}})
	return feature{parts: []part{{"mirrors", service.Run}, {"flock", s.job.abroad.Run}}, checks: []health.Check{service.ReportHealth}}, nil
}
