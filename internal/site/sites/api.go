package sites

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// rekey returns a new link, with a new key.
func (s *Service) rekey(ctx context.Context, act, name string, replace bool) (*Link, error) {
	if err := cmp.Or(s.cfg.Callers.RequireAdmin(ctx, act), owned.CheckName(name)); err != nil {
		return nil, err
	}
	if name == queuestate.AnySite {
		return nil, errs.E(errs.Invalid, "", "", "unum submit --sites reserves this name")
	}
	l := &Link{Name: name, Tag: strings.ToLower(rand.Text()[:8])}
	for taken := l; taken != nil; taken, _ = s.find(func(other *Link) bool { return other.ID() == l.ID() }) {
		l.Salt = rand.Text()
		l.Key = sitelink.NewIdentity(s.cfg.Key, l.Salt).Public()
	}
	switch was, err := s.named(ctx, name); {
	case errs.Has(err, errs.NotFound):
		for _, v := range s.cfg.Catalog.AllVolumes() {
			if !replace && s.cfg.Catalog.Settings(v.ID).Mirror.Site == name {
				return nil, errs.E(errs.Exists, "", "", "volume %s mirrors a former site of this name", v.Name).
					WithRemedy("choose another name; or add --replace, which lets the new site update that mirror")
			}
		}
		if all, _ := s.Links(); len(all) >= maxLinks {
			return nil, errs.E(errs.NoSpace, "", "", "the cluster has %d sites, which is the limit", maxLinks)
		}
	case err != nil:
		return nil, err
	case was.linked() && !replace:
		return nil, errs.E(errs.Exists, "", "", "a site of this name is linked").
			WithRemedy("choose another name; or add --replace, which ends that link and gives its grants and mirrors to the new one")
	default:
		l.mod, l.Tag, l.Mirrorable = was.mod, was.Tag, was.Mirrorable
		l.Writable, l.Users, l.Jobs = was.Writable, was.Users, was.Jobs
	}
	return l, nil
}

// store changes a link, and returns when the leader has ended the session if it must.
func (s *Service) store(ctx context.Context, l *Link, act string, remove bool) error {
	change := linkStore.Put
	if remove {
		change = linkStore.Delete
	}
	if err := change(ctx, s.cfg.Callers.Do, act, l.record()); err != nil {
		return err
	}
	return s.AskLeader(ctx, methodStatus, statusRequest{}, nil)
}

// Invite creates an invitation.
func (s *Service) Invite(ctx context.Context, req *api.InviteSiteRequest) (_ *api.InviteSiteResponse, err error) {
	const act = "invite site"
	defer func() { err = errs.Wrap(err, act, req.Name) }()
	life := cmp.Or(req.Lifetime.AsDuration(), access.TokenLife)
	if life < 0 || life > access.MaxTokenLife {
		return nil, errs.E(errs.Invalid, "", "", "a token can be valid for at most %v", units.Duration(access.MaxTokenLife))
	}
	l, err := s.rekey(ctx, act, req.Name, req.Replace)
	if err != nil {
		return nil, err
	}
	t := sitelink.Token{Key: l.Key, Addrs: s.ownAddrs()}
	if l.Announces = len(req.Addresses) == 0; !l.Announces {
		if t.Addrs, err = sitelink.ParseAddrs(req.Addresses); err != nil {
			return nil, err
		}
	}
	rand.Read(t.Secret[:])
	l.Invitation, l.Expires = sha256.Sum256(t.Secret[:]), s.cfg.Clock.Wall().Add(life).Unix()
	return &api.InviteSiteResponse{Token: t.Text()}, s.store(ctx, l, act, false)
}

// Link redeems an invitation.
func (s *Service) Link(ctx context.Context, req *api.LinkSiteRequest) (_ *api.SiteChanged, err error) {
	const act = "link site"
	defer func() { err = errs.Wrap(err, act, req.Name) }()
	t, err := sitelink.ParseToken(req.Token)
	if err != nil {
		return nil, err
	}
	l, err := s.rekey(ctx, act, req.Name, req.Replace)
	if err != nil {
		return nil, err
	}
	if _, err := s.find(func(own *Link) bool { return own.Key == t.Key }); err == nil {
		return nil, errs.E(errs.Invalid, "", "", "the token is this cluster's own").WithRemedy("run this command on the other cluster")
	}
	// Dialling spends the token, so first check that the cluster can store the link.
	if _, err := s.cfg.Callers.Do(ctx, state.Command{Barrier: true}); err != nil {
		return nil, err
	}
	conn, err := sitelink.Dial(ctx, sitelink.NewIdentity(s.cfg.Key, l.Salt), t.Key, t.Addrs, sitelink.Hello{Secret: t.Secret[:]})
	if err != nil {
		return nil, errs.E(errs.Unavailable, "", "", "%s", errs.Line(err)).
			WithRemedy("get a new token with unum site invite (--replace if the old one was used); the inviting site must be reachable, if necessary with --address")
	}
	conn.Close()
	l.Peer, l.Addrs = t.Key, t.Addrs
	return &api.SiteChanged{}, s.store(ctx, l, act, false)
}

// change edits a link, or removes it if edit is nil.
func (s *Service) change(ctx context.Context, act, name string, edit func(*Link) error) (*api.SiteChanged, error) {
	err := s.cfg.Callers.RequireAdmin(ctx, act)
	for again := err == nil; again; again = errs.Has(err, errs.Stale) {
		var l *Link
		if l, err = s.named(ctx, name); err == nil && edit != nil {
			err = edit(l)
		}
		if err == nil {
			err = s.store(ctx, l, act, edit == nil)
		}
	}
	return &api.SiteChanged{}, errs.Wrap(err, act, name)
}

// Remove ends a link or an invitation.
func (s *Service) Remove(ctx context.Context, req *api.RemoveSiteRequest) (*api.SiteChanged, error) {
	return s.change(ctx, "remove site", req.Name, nil)
}

// List asks each site for its offer.
func (s *Service) List(ctx context.Context, _ *api.ListSitesRequest) (*api.ListSitesResponse, error) {
	if err := s.cfg.Callers.RequireAdmin(ctx, "list sites"); err != nil {
		return nil, err
	}
	var heard map[string]siteStatus
	if err := s.AskLeader(ctx, methodStatus, statusRequest{Ask: true}, &heard); err != nil {
		return nil, err
	}
	links, err := s.Links()
	out := &api.ListSitesResponse{}
	for _, l := range links {
		st, asked := heard[l.Name]
		site := &api.LinkedSite{Name: l.Name, State: "connected", Problem: api.Text(st.Problem), Granted: s.Rights(l).toAPI(), Offered: st.Rights.toAPI()}
		switch {
		case !l.linked() && s.cfg.Clock.Wall().Unix() >= l.Expires:
			site.State = "expired"
		case !asked:
			site.State = "invited"
		case st.Problem != "":
			site.State = "unreachable"
		}
		out.Sites = append(out.Sites, site)
	}
	return out, err
}
