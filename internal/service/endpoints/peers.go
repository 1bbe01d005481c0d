package endpoints

import (
	"context"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Member is the place of a service or a replica in its owner's private networks. It is zero outside an application.
type Member struct {
	Owner    uint32
	Addr     netip.Addr // of the service
	Static   []netip.Addr
	Subnets  []netip.Prefix // of its own and its peers' static addresses
	Networks []servicestate.Attachment
}

func memberOf(owner uint32, v *servicestate.Version) Member {
	addr, err := netip.ParseAddr(v.Network.Address)
	if err != nil {
		return Member{}
	}
	m := Member{Owner: owner, Addr: addr, Networks: v.App.Networks}
	for _, text := range v.Network.Static {
		if static, err := netip.ParseAddr(text); err == nil {
			m.Static = append(m.Static, static)
		}
	}
	for _, text := range v.Network.Subnets {
		if subnet, err := netip.ParsePrefix(text); err == nil {
			m.Subnets = append(m.Subnets, subnet)
		}
	}
	return m
}

// SeenBy returns the source address of m for a peer. A static one comes first, because access rules name it.
func (m Member) SeenBy(peer Member) netip.Addr {
	for _, static := range m.Static {
		if slices.ContainsFunc(peer.Subnets, func(p netip.Prefix) bool { return p.Contains(static) }) {
			return static
		}
	}
	return m.Addr
}

type network struct {
	owner uint32
	name  string
}

// Peer is a service in one network.
type Peer struct {
	*Service
	In servicestate.Attachment
}

// Peers yields the services that m may reach, once for each network that they share.
func (t *Table) Peers(m Member) iter.Seq[Peer] {
	return func(yield func(Peer) bool) {
		for _, in := range m.Networks {
			for _, p := range t.networks[network{m.Owner, in.Name}] {
				if !yield(p) {
					return
				}
			}
		}
	}
}

// PeerAt returns the service that m reaches at an address, or nil.
func (t *Table) PeerAt(m Member, addr netip.Addr) *Service {
	for p := range t.Peers(m) {
		if p.Member.Addr == addr || slices.Contains(p.Member.Static, addr) {
			return p.Service
		}
	}
	return nil
}

// memberWait is how long the table may take to learn of a replica that has started on this node.
const memberWait = 3 * time.Second

// Member returns the membership of a job on this node. The table then has all services that are older than the job.
func (c *Current) Member(ctx context.Context, job ids.Job) (Member, bool) {
	if m, ok := c.Table().members[job]; ok {
		return m, true
	}
	ctx, cancel := context.WithTimeout(ctx, memberWait)
	defer cancel()
	for {
		changed := c.Changed()
		if m, ok := c.Table().members[job]; ok || ctx.Err() != nil {
			return m, ok
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
