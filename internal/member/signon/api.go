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
			err = s.setOIDC(ctx, set, o)
		case req.GetRemove() == OIDC:
			set.OIDC, set.UserClaim, set.Console, set.CodeFlow = openid.Config{}, "", false, false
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

// setOIDC puts a provider into the settings, if a login can begin.
func (s *Service) setOIDC(ctx context.Context, set *settings, o *api.OidcProvider) error {
	c, err := discover(ctx, openid.Config{Issuer: o.Issuer, ClientID: o.ClientId, Secret: o.ClientSecret, CA: string(o.Ca)})
	if err != nil {
		return err
	}
	code, err := set.chooseFlow(ctx, c, o.Flow)
	if err == nil {
		err = c.CheckSecret(ctx)
	}
	if err != nil {
		return err
	}
	if code {
		_, _, err = c.BeginCode(LoginRedirect, true)
	} else if _, err = c.BeginDevice(ctx, true); err != nil {
		err = errs.E(errs.ClassOf(err), "", "", "%w", err).WithRemedy("allow the client the device flow, or register the redirect address %s and use --flow code", LoginRedirect)
	}
	set.OIDC, set.UserClaim, set.Console, set.CodeFlow = c.Config, o.UserClaim, o.Console, code
	set.OIDC.AuthMethod = c.AuthMethod()
	return err
}

// discover returns a client whose issuer is spelled as the provider spells it. The client ignores earlier pauses, because
// the administrator may just have raised the provider's limit.
func discover(ctx context.Context, cfg openid.Config) (*openid.Client, error) {
	var pauses openid.Pauses
	cfg.Issuer = strings.TrimRight(strings.TrimSuffix(strings.TrimSpace(cfg.Issuer), "/.well-known/openid-configuration"), "/")
	c, err := openid.Discover(ctx, cfg, &pauses)
	if err != nil {
		cfg.Issuer += "/"
		if c, _ = openid.Discover(ctx, cfg, &pauses); c == nil {
			return nil, err
		}
	}
	return c, nil
}

// chooseFlow reports whether logins are to use the code flow. Its default must not break a client that was registered
// without a redirect address.
func (set *settings) chooseFlow(ctx context.Context, c *openid.Client, asked string) (code bool, _ error) {
	switch {
	case asked == CodeFlow:
		return true, nil
	case asked != "" && asked != DeviceFlow:
		return false, errs.E(errs.Invalid, "", "", "a flow is %s or %s", CodeFlow, DeviceFlow)
	case asked == DeviceFlow:
		return false, nil
	case set.OIDC.Issuer == c.Issuer && set.OIDC.ClientID == c.ClientID:
		return set.CodeFlow, nil
	}
	refused, err := c.RefusesCode(ctx, LoginRedirect)
	if err != nil {
		return false, errs.E(errs.ClassOf(err), "", "", "%w", err).WithRemedy("choose the flow yourself, with --flow code or --flow device")
	}
	return !refused, nil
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
		out.Oidc = &api.OidcProvider{Issuer: o.Issuer, ClientId: o.ClientID, UserClaim: set.UserClaim, Console: set.Console, Flow: DeviceFlow}
		if set.CodeFlow {
			out.Oidc.Flow = CodeFlow
		}
		if out.RedirectUrls = []string{LoginRedirect}; set.Console {
			out.RedirectUrls = append(out.RedirectUrls, s.cfg.ConsoleRedirects()...)
		}
	}
	if service, err := kerberos.ParseKeytab(set.Keytab); err == nil {
		out.KerberosService = api.Text(service.Principal())
	}
	for _, id := range set.Identities {
		out.Identities = append(out.Identities, &api.UserIdentity{User: id.User, Email: id.Email, Subject: id.Subject, Principal: api.Text(id.Principal)})
	}
	return out, nil
}
