package signon

import (
	"context"
	"strings"

	"github.com/unum-os/unum/internal/auth/kerberos"
	"github.com/unum-os/unum/internal/auth/openid"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// maxIdentity bounds the bytes of a subject or an email address.
const maxIdentity = 255

// SetProvider tries a provider, and stores it. Another issuer's subjects would mean other people, so they are dropped.
func (s *Service) SetProvider(ctx context.Context, req *api.SetProviderRequest) (*api.SignOnSettings, error) {
	return s.administer(ctx, "set identity provider", func(set *settings) (err error) {
		issuer := set.OIDC.Issuer
		switch o := req.GetOidc(); {
		case o != nil:
			set.UserClaim, set.Console = o.UserClaim, o.Console
			set.OIDC, err = tried(ctx, openid.Config{Issuer: o.Issuer, ClientID: o.ClientId, Secret: o.ClientSecret, CA: string(o.Ca)})
		case req.GetRemove() == OIDC:
			set.OIDC, set.UserClaim, set.Console = openid.Config{}, "", false
		case req.GetRemove() == Kerberos:
			set.Keytab = nil
		case req.GetRemove() != "":
			err = errs.E(errs.Invalid, "", "", "a provider is %s or %s", OIDC, Kerberos)
		default:
			set.Keytab = req.GetKeytab()
			_, err = kerberos.ParseKeytab(set.Keytab)
		}
		if err == nil && issuer != "" && set.OIDC.Issuer != "" && issuer != set.OIDC.Issuer {
			return errs.E(errs.Exists, "", "", "the cluster has the issuer %s", issuer).WithRemedy("unum sso remove oidc, which forgets the subjects of all users")
		}
		for i := range set.Identities {
			if set.OIDC.Issuer == "" {
				set.Identities[i].Subject, set.Identities[i].Email = "", ""
			}
			if set.Keytab == nil {
				set.Identities[i].Principal = ""
			}
		}
		return err
	})
}

// tried returns cfg with the issuer as the provider spells it, if a login can begin.
func tried(ctx context.Context, cfg openid.Config) (openid.Config, error) {
	cfg.Issuer = strings.TrimRight(strings.TrimSuffix(strings.TrimSpace(cfg.Issuer), "/.well-known/openid-configuration"), "/")
	c, err := openid.Discover(ctx, cfg)
	if err != nil {
		cfg.Issuer += "/"
		if c, _ = openid.Discover(ctx, cfg); c == nil {
			return cfg, err
		}
	}
	_, err = c.Begin(ctx, true)
	return cfg, err
}

// SetIdentity sets or forgets a user's identity.
func (s *Service) SetIdentity(ctx context.Context, req *api.UserIdentity) (*api.SignOnSettings, error) {
	return s.administer(ctx, state.Cut("set identity of "+req.User, state.MaxText), func(set *settings) error {
		u, err := s.cfg.State.View().User(req.User)
		email, subject := lowerASCII(strings.TrimSpace(req.Email)), strings.TrimSpace(req.Subject)
		other := set.find(func(id identity) bool {
			return id.User != u.Name && (email != "" && id.Email == email || subject != "" && id.Subject == subject)
		})
		switch {
		case err != nil:
			return err
		case req.Email+req.Subject == "":
		case set.OIDC.Issuer == "":
			return errs.E(errs.NotFound, "", "", "the cluster has no OIDC provider").WithRemedy("unum sso oidc ISSUER --client-id ID")
		case max(len(email), len(subject)) > maxIdentity, email+subject == "", email != "" && !strings.Contains(email, "@"):
			return errs.E(errs.Invalid, "", "", "the email address or subject is invalid")
		case other != nil:
			return errs.E(errs.Exists, "", "", "that identity belongs to user %s", other.User).WithRemedy("unum sso forget %s", other.User)
		}
		if id := set.of(u); email == "" || id.Email != email || subject != "" { // a repeated command keeps the subject
			id.Email, id.Subject, id.Principal = email, subject, ""
		}
		return nil
	})
}

// Show returns the settings without their secrets.
func (s *Service) Show(ctx context.Context, _ *api.ShowSignOnRequest) (*api.SignOnSettings, error) {
	return s.administer(ctx, "show single sign-on", func(*settings) error { return nil })
}

func (s *Service) administer(ctx context.Context, act string, edit func(*settings) error) (*api.SignOnSettings, error) {
	if err := s.cfg.Callers.RequireAdmin(ctx, act); err != nil {
		return nil, err
	}
	set, err := s.change(ctx, s.cfg.Callers.Do, act, edit)
	if err != nil {
		return nil, errs.Wrap(err, act, "")
	}
	out := &api.SignOnSettings{}
	if o := set.OIDC; o.Issuer != "" {
		out.Oidc = &api.OidcProvider{Issuer: o.Issuer, ClientId: o.ClientID, UserClaim: set.UserClaim, Console: set.Console}
	}
	if service, err := kerberos.ParseKeytab(set.Keytab); err == nil {
		out.KerberosService = api.Text(service.Principal())
	}
	for _, id := range set.Identities {
		out.Identities = append(out.Identities, &api.UserIdentity{User: id.User, Email: id.Email, Subject: id.Subject, Principal: api.Text(id.Principal)})
	}
	return out, nil
}
