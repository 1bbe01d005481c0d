package sitefiles

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/site/sites"
)

// userKey has the UID that the holder of the link has checked.
type userKey struct{}

// gate extends the Gate for laptops to the clients of sites.
type gate struct {
	*access.Gate
	sites *sites.Service
}

// Gate returns the file servers' gate.
func (s *Service) Gate() server.Gate { return gate{s.cfg.Gate, s.cfg.Sites} }

func (g gate) IdentifyUser(ctx context.Context, from ids.Node, p principal.Proof) (principal.Principal, error) {
	if uid, checked := ctx.Value(userKey{}).(uint32); checked {
		return principal.Principal{Node: from, UID: uid}, nil
	}
	return g.Gate.IdentifyUser(ctx, from, p)
}

// User and Access never refuse a visiting client finally, because this replica may be behind. The holder of the link
// does that.
func (g gate) User(node ids.Node, uid uint32) (meta.User, error) {
	u, err := g.Gate.User(node, uid)
	if link, _ := node.VisitingClient(); link != 0 && err != nil {
		return u, outage(err)
	}
	return u, err
}

func (g gate) Access(node ids.Node, v ids.Volume) (server.Access, error) {
	link, _ := node.VisitingClient()
	if link == 0 {
		return g.Gate.Access(node, v)
	}
	switch writable, err := g.sites.Usable(g.link(link), v); {
	case err != nil:
		return server.RootOnly, outage(err)
	case writable:
		return server.ReadWrite, nil
	}
	return server.ReadOnly, nil
}

// link returns one without grants if it has ended.
func (g gate) link(id ids.Link) *sites.Link {
	all, _ := g.sites.Linked()
	return cmp.Or(all[id], &sites.Link{})
}

// payer gives all clients of a site one share of this node's time.
func payer(n ids.Node) ids.Node {
	if link, _ := n.VisitingClient(); link != 0 {
		return link.VisitingClient(0)
	}
	return n
}

func (g gate) AdmitWork(from ids.Node, cost time.Duration, renewal bool) error {
	return g.Gate.AdmitWork(payer(from), cost, renewal)
}

func (g gate) ChargeWork(from ids.Node, cost time.Duration) { g.Gate.ChargeWork(payer(from), cost) }

func (g gate) Refuse(ctx context.Context, about principal.Principal, what string, from ids.Node, why error) error {
	if link, _ := from.VisitingClient(); link != 0 {
		return g.RefuseOutsider(ctx, "site "+g.link(link).Name, fmt.Sprintf("%s as UID %d", what, about.UID), why)
	}
	return g.Gate.Refuse(ctx, about, what, from, why)
}
