// Package names gives services and nodes names in the domain "unum", through the node's hosts file and an optional
// DNS server. It also tells the replicas of an application the names of their peers.
//
// Nothing is stored in the cluster: each node derives the names from the services and members that it knows. The
// hosts file has them only while the cluster has a service and the daemon runs. Lines of others are never written.
//
// A file or port that cannot be used is reported and retried.
package names

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

// Config holds the dependencies of a Publisher.
type Config struct {
	Sockets  *fdstore.Store // may be nil
	Self     ids.Node
	Services *endpoints.Current
	Members  func() []state.Member
	Alive    func(ids.Node) bool
	Drained  func(ids.Node) bool
	// Blocked names the services whose ports this node cannot open, and BlockedOnNodes asks all nodes for that.
	Blocked        func() map[string][]string
	BlockedOnNodes func(context.Context) map[ids.Node]map[string][]string
	Log            *slog.Logger

	Tag       string // marks this node's lines in HostsFile
	HostsFile string // empty: none
	ImageFile string // a copy of /etc/hosts with the names, which jobs with an image mount; empty: none
	DNSAddr   string // host:port; empty: none
}

// Publisher publishes the names on one node.
type Publisher struct {
	cfg     Config
	zone    atomic.Pointer[zone]
	survey  atomic.Pointer[survey]
	learned notify.Signal // the survey has changed

	mu       sync.Mutex
	problems map[string]string // by what was tried
}

// A survey holds what takes requests to find out.
type survey struct {
	addrs   map[string]netip.Addr // of members that are configured with a host name
	blocked map[ids.Node]map[string][]string
}

const (
	// refreshEvery is how often the names follow the members, and the files are checked for others' changes.
	refreshEvery = time.Second
	// surveyEvery is the pause between surveys.
	surveyEvery = 3 * time.Second
	// lookupLimit bounds the lookup of a member's host name.
	lookupLimit = 2 * time.Second
)

// New creates a Publisher.
func New(cfg Config) *Publisher {
	p := &Publisher{cfg: cfg, learned: notify.NewSignal(), problems: map[string]string{}}
	p.survey.Store(&survey{})
	return p
}

// Run publishes the names until ctx ends, and then takes them out of the hosts file.
func (p *Publisher) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	p.zone.Store(p.build())
	wg.Go(func() { p.keepSurvey(ctx) })
	if p.cfg.DNSAddr != "" {
		wg.Go(func() { p.keepServing(ctx) })
	}
	files := hostsFiles{tag: " # " + p.cfg.Tag, node: p.cfg.HostsFile, image: p.cfg.ImageFile, source: "/etc/hosts"}
	const doing = "add the names to the hosts file"
	for {
		changed := p.cfg.Services.Changed()
		z := p.build()
		p.zone.Store(z)
		if err := files.update(z.hosts); len(z.hosts) > 0 {
			p.report(doing, err)
		} else { // nobody needs them
			p.report(doing, nil)
		}
		select {
		case <-changed:
		case <-p.learned:
		case <-time.After(refreshEvery):
		case <-ctx.Done():
			if err := files.updateNode(nil); err != nil && len(z.hosts) > 0 {
				p.cfg.Log.Warn("cannot remove the names from the hosts file", "err", err)
			}
			return nil
		}
	}
}

// build derives the names from what is known now.
func (p *Publisher) build() *zone {
	s, members := p.survey.Load(), p.cfg.Members()
	nodes := make([]node, 0, len(members))
	for _, m := range members {
		host, _, _ := net.SplitHostPort(m.Addr)
		addr, err := netip.ParseAddr(host)
		if err != nil {
			addr = s.addrs[host]
		}
		n := node{id: m.ID, hostname: m.Hostname, addr: addr.Unmap().WithZone(""), alive: p.cfg.Alive(m.ID), drained: p.cfg.Drained(m.ID),
			proxies: m.Role == state.RoleStore, blocked: s.blocked[m.ID]}
		if m.ID == p.cfg.Self {
			if n.blocked = p.cfg.Blocked(); n.addr.Is6() {
				n.ipv4 = jobnet.NodeAddress()
			}
		}
		if addr.IsValid() && m.Role != state.RoleClient { // a client is not trusted to choose a name or an address
			nodes = append(nodes, n)
		}
	}
	return newZone(p.cfg.Self, nodes, p.cfg.Services.Table().Services)
}

func (p *Publisher) keepSurvey(ctx context.Context) {
	for ctx.Err() == nil {
		changed := p.cfg.Services.Changed()
		table := p.cfg.Services.Table()
		if len(table.Services) == 0 && p.cfg.DNSAddr == "" {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		next := &survey{addrs: p.lookUpMembers(ctx)}
		if len(table.ByPort) > 0 && (p.cfg.DNSAddr != "" || len(p.cfg.Blocked()) > 0) { // else names lead to no other node's port
			next.blocked = p.cfg.BlockedOnNodes(ctx)
		}
		p.survey.Store(next)
		p.learned.Notify()
		clock.Sleep(ctx, surveyEvery)
	}
}

// lookUpMembers resolves the host names in the members' addresses. After a failure the last result stays.
func (p *Publisher) lookUpMembers(ctx context.Context) map[string]netip.Addr {
	addrs := map[string]netip.Addr{}
	for _, m := range p.cfg.Members() {
		host, _, _ := net.SplitHostPort(m.Addr)
		if _, err := netip.ParseAddr(host); err == nil || m.Role == state.RoleClient {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, lookupLimit)
		found, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		cancel()
		if addrs[host] = p.survey.Load().addrs[host]; len(found) > 0 {
			addrs[host] = slices.MinFunc(found, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) })
		}
		if m.ID == p.cfg.Self && addrs[host].IsLoopback() { // as in Debian's hosts file; no use to a job with its own network
			addrs[host] = firstOwnAddress(addrs[host])
		}
	}
	return addrs
}

func firstOwnAddress(fallback netip.Addr) netip.Addr {
	own, _ := net.InterfaceAddrs()
	for _, a := range own {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			return p.Addr()
		}
	}
	return fallback
}

func (p *Publisher) report(doing string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		delete(p.problems, doing)
		return
	}
	if p.problems[doing] == "" {
		p.cfg.Log.Warn("cannot publish the names of services; retrying", "err", err)
	}
	p.problems[doing] = "cannot " + doing + ": " + errs.Line(err)
}

// Problems says why names are not published.
func (p *Publisher) Problems() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Values(p.problems))
}
