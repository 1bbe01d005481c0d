package proxy

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"net"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// The web ports, 80 and 443, serve all host names. Their sessions have no leg; the router calls DialHost instead.
// A service may publish them too; see shared.go.

// webService holds the web ports that no service publishes on all addresses. No service can have its name.
var webService = &endpoints.Service{Name: "(host names)"}

func (pt *port) isWeb() bool { return pt.service == webService.Name }

func (p *Proxy) webBindings() [2]servicestate.Binding {
	return [...]servicestate.Binding{{Port: p.http}, {Port: p.https}}
}

// servesHosts reports whether clients of host names arrive at the port.
func (pt *port) servesHosts() bool {
	p, b := pt.proxy, pt.via.Public
	return pt.isWeb() || !b.UDP && (b.Port == p.http || b.Port == p.https) && len(p.cfg.Services.Table().ByHost) > 0
}

// wantedPorts returns the ports to open.
func (p *Proxy) wantedPorts(table *endpoints.Table) map[servicestate.Binding]*endpoints.Service {
	if len(table.ByHost) == 0 {
		return table.ByPort
	}
	all := maps.Clone(table.ByPort)
	for _, b := range p.webBindings() {
		all[b] = cmp.Or(all[b], webService)
	}
	return all
}

// dependents returns the services that are reached through the port.
func (pt *port) dependents() (names []string) {
	if pt.servesHosts() && !pt.via.Public.Addr.IsValid() {
		names = withHosts(pt.proxy.cfg.Services.Table())
	}
	if !pt.isWeb() && !slices.Contains(names, pt.service) {
		names = append(names, pt.service)
	}
	return names
}

func withHosts(table *endpoints.Table) (names []string) {
	for _, s := range table.Services {
		if len(s.Hosts) > 0 {
			names = append(names, s.Name)
		}
	}
	return names
}

// CheckWebPorts refuses a version with hosts if ports 80 and 443 are not available, and one that would take either port
// from host names.
func (p *Proxy) CheckWebPorts(ctx context.Context, service string, v *servicestate.Version) error {
	uses := func(number func(servicestate.Port) uint16) bool {
		return slices.ContainsFunc(v.Ports, func(port servicestate.Port) bool {
			return !port.UDP && (number(port) == p.http || number(port) == p.https)
		})
	}
	publishes := uses(func(port servicestate.Port) uint16 { return port.Public })
	listens := v.HostNetwork && uses(func(port servicestate.Port) uint16 { return port.Target })
	if !publishes && !listens && len(v.Hosts) == 0 {
		return nil
	}
	if err := p.cfg.Sync(ctx); err != nil {
		return err
	}
	table := p.cfg.Services.Table()
	users := withHosts(table)
	if len(v.Hosts) == 0 && !slices.ContainsFunc(users, func(name string) bool { return name != service }) {
		return nil
	} else if listens {
		return errs.E(errs.Exists, "", "", "ports 80 and 443 are in use for host names, so a replica in the node's network cannot listen on them").
			WithRemedy("give the service a network of its own and publish the port, or let it listen on another port")
	}
	if len(users) > 0 {
		return nil
	}
	var unpublished []servicestate.Port
	for _, b := range p.webBindings() {
		if table.Holders(b) == nil {
			unpublished = append(unpublished, servicestate.Port{Public: b.Port})
		}
	}
	err := p.CheckPorts(ctx, service, unpublished)
	if errs.Has(err, errs.Exists) {
		return errs.E(errs.Exists, "", "", "a host name needs ports 80 and 443 of every node, but %s", errs.Line(err)).
			WithRemedy("move that program to another port, or run it as a service; ss -ltnp shows who has the port")
	}
	return err
}

// SyncPorts returns when this node has tried to open the ports of all acknowledged changes.
func (p *Proxy) SyncPorts(ctx context.Context) error {
	defer p.follow()
	return p.cfg.Sync(ctx)
}

// giveToRouter makes the router serve the connection. unsent has been read from the client already.
func (s *session) giveToRouter(unsent []byte) {
	var conn net.Conn = s.client.TCPConn
	if len(unsent) > 0 {
		conn = replayed{conn, io.MultiReader(bytes.NewReader(unsent), conn)}
	}
	s.client.linger() // TLS and HTTP show whether a response is complete
	s.web.Store(s.port.proxy.cfg.Router.NewClient(conn))
}

// replayed is a connection whose first bytes come from memory.
type replayed struct {
	net.Conn
	all io.Reader
}

func (c replayed) Read(p []byte) (int, error) { return c.all.Read(p) }

// endWeb is end for a session that the router has.
func (s *session) endWeb(web *router.Client, how ending) {
	if how >= askToClose {
		web.AskToClose()
	}
	if how == abort {
		s.client.SetLinger(0)
	}
	if how == abort || how == closeIdle && web.Idle() {
		web.Close()
	}
}
