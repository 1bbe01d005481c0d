package proxy

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	methodCheck   = "proxy.check"   // []servicestate.Port -> nothing; class Exists if the node cannot open one of the ports
	methodBlocked = "proxy.blocked" // nothing -> the result of Blocked
	methodHas     = "proxy.has"     // an IP address as text -> whether the node has it
)

// maxPublicPorts bounds the public ports of all services, each of which takes a descriptor of every daemon.
const maxPublicPorts = 8192

// askNodesLimit bounds a question to all nodes, of which one may have just died.
const askNodesLimit = 2 * time.Second

// askNodes calls ask for all live nodes at once, and returns the results by node.
func askNodes[T any](ctx context.Context, p *Proxy, ask func(context.Context, ids.Node) T) map[ids.Node]T {
	ctx, cancel := context.WithTimeout(ctx, askNodesLimit)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	all := map[ids.Node]T{}
	for _, n := range p.cfg.Running() {
		wg.Go(func() {
			result := ask(ctx, n)
			mu.Lock()
			defer mu.Unlock()
			all[n] = result
		})
	}
	wg.Wait()
	return all
}

// CheckPorts refuses public ports that another service has, or that a live node cannot open. It accepts those that
// the named service has already. A node that does not answer reports its problem later.
func (p *Proxy) CheckPorts(ctx context.Context, service string, ports []servicestate.Port) error {
	if err := p.cfg.Sync(ctx); err != nil {
		return err
	}
	var fresh []servicestate.Port
	table := p.cfg.Services.Table()
	for _, port := range ports {
		if taken := takenByOther(table, service, port.Binding()); taken != "" {
			return errs.E(errs.Exists, "", "", "%s", taken).WithRemedy("choose another public port")
		} else if table.Holders(port.Binding()) == nil {
			fresh = append(fresh, port)
		}
	}
	if len(fresh) == 0 {
		return nil
	} else if len(table.ByPort)+len(fresh) > maxPublicPorts {
		return errs.E(errs.NoSpace, "", "", "the cluster's services have %d public ports, and the limit is %d", len(table.ByPort), maxPublicPorts)
	}
	answers := askNodes(ctx, p, func(ctx context.Context, n ids.Node) error {
		_, err := p.cfg.RPC.Call(ctx, n, methodCheck, fresh, nil, nil)
		return err
	})
	for _, n := range slices.Sorted(maps.Keys(answers)) {
		if errs.Has(answers[n], errs.Exists) {
			return answers[n]
		}
	}
	return ctx.Err()
}

// takenByOther says which other service has a port, or returns "".
func takenByOther(table *endpoints.Table, service string, b servicestate.Binding) string {
	for _, s := range table.Holders(b) {
		if s.Name != service {
			return fmt.Sprintf("port %v is in use by service %s", b, s.Name)
		}
	}
	return ""
}

func (p *Proxy) serveCheck(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var ports []servicestate.Port
	if err := wire.Unmarshal(req, &ports); err != nil {
		return nil, nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, port := range ports {
		err := p.bind(nil, port.Binding(), sockets{}, func(l io.Closer) { l.Close() })
		if err != nil && !p.hasOpen(port.Binding()) { // for a service that the caller knows to be removed
			return nil, nil, errs.E(errs.Exists, "", "", "%w", err).
				WithRemedy("choose another public port; ss -ltunp 'sport = %d' on %v shows the program", port.Public, p.self)
		}
	}
	return nil, nil, nil
}

// hasOpen needs mu.
func (p *Proxy) hasOpen(b servicestate.Binding) bool {
	for held, pt := range p.ports {
		if held.Overlaps(b) && pt.problem() == nil {
			return true
		}
	}
	return false
}

// CheckNodeAddress refuses an address that no live node has, so that a port bound to it would be open nowhere.
func (p *Proxy) CheckNodeAddress(ctx context.Context, addr netip.Addr) error {
	for _, has := range askNodes(ctx, p, func(ctx context.Context, n ids.Node) (has bool) {
		_, err := p.cfg.RPC.Call(ctx, n, methodHas, addr.String(), nil, &has)
		return has || err != nil
	}) {
		if has {
			return nil
		}
	}
	return errs.E(errs.Invalid, "", "", "no live node has the address %v", addr).WithRemedy("bind the port to a node's address or the service's own, or to none")
}

func serveHas(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var addr string
	own, err := ownAddrs()
	err = cmp.Or(err, wire.Unmarshal(req, &addr))
	return slices.ContainsFunc(own, func(a netip.Addr) bool { return a.String() == addr }), nil, err
}

// CheckAddress refuses a floating address that is unusable, or that a machine, a share or another service has. It
// accepts the empty string, and the address that the named service has already.
func (p *Proxy) CheckAddress(ctx context.Context, service, address string) error {
	if address == "" {
		return nil
	}
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return errs.E(errs.Invalid, "", "", "address %q: want an unused IP address without a prefix length, such as 192.168.1.50", address)
	}
	if err := cmp.Or(vip.Validate(addr), p.cfg.Sync(ctx)); err != nil {
		return err
	}
	inUse := func(kind, name string) error {
		return errs.E(errs.Exists, "", "", "address %v is in use by %s %s", addr, kind, name).WithRemedy("choose an unused address")
	}
	for _, s := range p.cfg.Services.Table().Services {
		if s.Address == addr && s.Name == service {
			return nil
		} else if s.Address == addr {
			return inUse("service", s.Name)
		}
	}
	shares, err := p.cfg.View().Shares()
	if err != nil {
		return err
	}
	for _, s := range shares {
		if s.Address == addr.String() {
			return inUse("share", s.Name)
		}
	}
	members, err := p.cfg.View().Members()
	if err != nil {
		return err
	}
	for _, m := range members { // it may be switched off
		if own, err := netip.ParseAddrPort(m.Addr); err == nil && own.Addr() == addr && m.State.Belongs() {
			return inUse("node", m.ID.String())
		}
	}
	if err := p.cfg.Vacate(ctx, addr); err != nil {
		return err
	}
	p.awaitRelease(ctx, addr)
	return vip.Check(ctx, addr)
}

// Blocked says, by service, which ports this node cannot open.
func (p *Proxy) Blocked() map[string][]string {
	blocked := map[string][]string{}
	for _, pt := range p.allPorts() {
		if err := pt.problem(); err != nil {
			for _, name := range pt.dependents() {
				blocked[name] = append(blocked[name], err.Error())
				slices.Sort(blocked[name])
			}
		}
	}
	return blocked
}

func (p *Proxy) serveBlocked(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	p.follow()
	return p.Blocked(), nil, nil
}

// BlockedOnNodes returns the result of Blocked on each live node, or nil for one that does not answer.
func (p *Proxy) BlockedOnNodes(ctx context.Context) map[ids.Node]map[string][]string {
	return askNodes(ctx, p, func(ctx context.Context, n ids.Node) (blocked map[string][]string) {
		p.cfg.RPC.Call(ctx, n, methodBlocked, nil, nil, &blocked)
		return blocked
	})
}

// LocalProblems says, by service, why it cannot be reached through this node or at its address. It sends no requests.
func (p *Proxy) LocalProblems() map[string][]string {
	problems, table := p.Blocked(), p.cfg.Services.Table()
	for _, s := range table.Services {
		for _, port := range s.Ports {
			if taken := takenByOther(table, s.Name, port); taken != "" {
				problems[s.Name] = append(problems[s.Name], taken)
			}
		}
		if s.Address.IsValid() && !p.held(s.Address) {
			problems[s.Name] = append(problems[s.Name], fmt.Sprintf("no node holds the address %v", s.Address))
		}
	}
	return problems
}

// Problems is LocalProblems for all live nodes.
func (p *Proxy) Problems(ctx context.Context) map[string][]string {
	if len(p.wantedPorts(p.cfg.Services.Table())) == 0 {
		return p.LocalProblems()
	}
	answers := p.BlockedOnNodes(ctx)
	delete(answers, p.self)
	problems := p.LocalProblems()
	for _, n := range slices.Sorted(maps.Keys(answers)) {
		for name, texts := range answers[n] {
			problems[name] = append(problems[name], texts...)
		}
	}
	return problems
}
