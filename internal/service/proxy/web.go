package proxy

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// The web ports, 80 and 443, serve all host names. Their sessions have no leg; the router calls DialHost instead.

var (
	webPorts = []servicestate.Port{{Public: servicestate.HTTPPort}, {Public: servicestate.HTTPSPort}}
	// webService holds the web ports. No service can have its name.
	webService = &endpoints.Service{Name: "(host names)"}
)

func (pt *port) isWeb() bool { return pt.service == webService.Name }

// wantedPorts returns the ports to open. A published port precedes a web port.
func wantedPorts(table *endpoints.Table) map[servicestate.Binding]*endpoints.Service {
	if len(table.ByHost) == 0 {
		return table.ByPort
	}
	all := maps.Clone(table.ByPort)
	for _, port := range webPorts {
		if table.Holders(port.Binding()) == nil {
			all[port.Binding()] = webService
		}
	}
	return all
}

// neededPorts returns the ports through which a service is reached.
func neededPorts(s *endpoints.Service) []servicestate.Binding {
	if len(s.Hosts) == 0 {
		return s.Ports
	}
	return append(slices.Clip(s.Ports), webPorts[0].Binding(), webPorts[1].Binding())
}

// dependents returns the services that are reached through the port.
func (pt *port) dependents() []string {
	if pt.isWeb() {
		return withHosts(pt.proxy.cfg.Services.Table())
	}
	return []string{pt.service}
}

func withHosts(table *endpoints.Table) (names []string) {
	for _, s := range table.Services {
		if len(s.Hosts) > 0 {
			names = append(names, s.Name)
		}
	}
	return names
}

// CheckWebPorts refuses a version with hosts if ports 80 and 443 are not available, and one that takes either port
// from the hosts of other services.
func (p *Proxy) CheckWebPorts(ctx context.Context, service string, v *servicestate.Version) error {
	isWeb := func(n uint16) bool { return n == servicestate.HTTPPort || n == servicestate.HTTPSPort }
	taken := slices.IndexFunc(v.Ports, func(port servicestate.Port) bool {
		return !port.UDP && (isWeb(port.Public) || v.HostNetwork && isWeb(port.Target))
	})
	takes := taken >= 0
	if takes && len(v.Hosts) > 0 {
		return errs.E(errs.Invalid, "", "", "a service with a host name cannot also publish port 80 or 443").
			WithRemedy("remove that port; a host's port, as in NAME:PORT, need not be published")
	} else if !takes && len(v.Hosts) == 0 {
		return nil
	}
	if err := p.cfg.Sync(ctx); err != nil {
		return err
	}
	users := withHosts(p.cfg.Services.Table())
	if i := slices.IndexFunc(users, func(name string) bool { return name != service }); takes && i >= 0 {
		return errs.E(errs.Exists, "", "", "ports 80 and 443 are in use for host names, such as those of service %s", users[i]).
			WithRemedy("%s", insteadOf(v, v.Ports[taken]))
	} else if takes || slices.Contains(users, service) {
		return nil
	}
	err := p.CheckPorts(ctx, service, webPorts)
	if errs.Has(err, errs.Exists) {
		return errs.E(errs.Exists, "", "", "a host name needs ports 80 and 443 of every node, but %s", errs.Line(err)).
			WithRemedy("move that to another port, or give it a host name instead; unum service list and ss -ltnp show who has the port")
	}
	return err
}

// insteadOf says what to write in place of a port that the host names have.
func insteadOf(v *servicestate.Version, port servicestate.Port) string {
	if v.HostNetwork {
		return "choose another port, both to publish and to listen on"
	}
	other, host := `--port %d:%d`, `--host NAME:%d`
	if v.App.Name != "" {
		other, host = `ports: ["%d:%d"]`, `x-unum: {hosts: ["NAME:%d"]}`
	}
	if port.Public == servicestate.HTTPSPort { // the replica speaks TLS there, which a host name cannot use
		return fmt.Sprintf("replace port 443 with "+other, 8443, port.Target)
	}
	return fmt.Sprintf("replace port 80 with "+other+", or with a host name: "+host, 8080, port.Target, port.Target)
}

// SyncPorts returns when this node has tried to open the ports of all acknowledged changes.
func (p *Proxy) SyncPorts(ctx context.Context) error {
	defer p.follow()
	return p.cfg.Sync(ctx)
}

// endWeb is end for a session on a web port.
func (s *session) endWeb(how ending) {
	if how >= askToClose {
		s.web.AskToClose()
	}
	if how == abort {
		s.client.SetLinger(0)
	}
	if how == abort || how == closeIdle && s.web.Idle() {
		s.web.Close()
	}
}
