package signon

import (
	"context"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/openid"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/seal"
)

const (
	// FlowLimit bounds an OIDC login, whatever the provider allows.
	FlowLimit = 15 * time.Minute
	// discoverEvery is how long a provider's configuration is cached.
	discoverEvery = time.Hour
	// storeLimit bounds the attempt to store the authentication method, which delays a user's request.
	storeLimit = 2 * time.Second
)

// LoginRedirect is where the browser returns to unum login. It is the one form that all common providers take: authentik
// compares the port too, and Entra's portal accepts http only with the name localhost. Entra ignores that port, so
// the path tells this address from a console's.
const LoginRedirect = "http://localhost:7405/login"

// flow is the state of a device flow. Times are Unix nanoseconds.
type flow struct {
	DeviceCode string        `cbor:"1,keyasint"`
	Ends       int64         `cbor:"2,keyasint"`
	Interval   time.Duration `cbor:"3,keyasint"`
	NotBefore  int64         `cbor:"4,keyasint,omitempty"`
}

// codeFlow is the state of an authorization code flow.
type codeFlow struct {
	Request openid.CodeRequest `cbor:"1,keyasint"`
	Ends    int64              `cbor:"2,keyasint"` // Unix nanoseconds
}

func (s *Service) connect(ctx context.Context, cfg openid.Config) (*openid.Client, error) {
	s.mu.Lock()
	c, age := s.client, time.Since(s.discovered)
	s.mu.Unlock()
	if c != nil && c.Config == cfg && age < discoverEvery {
		return c, nil
	}
	c, err := openid.Discover(ctx, cfg, &s.pauses)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client, s.discovered = c, time.Now()
	return c, err
}

// storeAuthMethod saves the method that c has found, if the settings lack it, as those of release 0.4 do. Otherwise each
// node would spend a refused request after each discovery.
func (s *Service) storeAuthMethod(ctx context.Context, c *openid.Client) {
	method := c.AuthMethod()
	if method == c.Config.AuthMethod {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	if _, err := s.change(ctx, s.cfg.State.Do, "", func(set *settings) error {
		if set.OIDC == c.Config {
			set.OIDC.AuthMethod = method
		}
		return nil
	}); err != nil {
		s.cfg.Log.Warn("cannot store the identity provider's authentication method yet", "err", errs.Line(err))
	}
}

// beginCode trusts a console to name its own address. A client node cannot choose where the provider sends a code.
func (s *Service) beginCode(c *openid.Client, set *settings, audience, redirect string) (none access.Challenge, _ error) {
	console := strings.HasPrefix(audience, ConsoleAudience)
	if !console && redirect != LoginRedirect {
		return none, errs.E(errs.Invalid, "", "", "the redirect address must be %s", LoginRedirect)
	}
	link, request, err := c.BeginCode(redirect, !console)
	if err != nil {
		return none, err
	}
	f := codeFlow{Request: request, Ends: s.cfg.Clock.Wall().Add(FlowLimit).UnixNano()}
	return access.Challenge{Value: seal.Encrypt(s.cfg.Key, set.keyName("code flow", audience), wire.MustMarshal(f)), URL: link, State: request.State}, nil
}

func (s *Service) finishCode(ctx context.Context, set *settings, audience string, sealed []byte, response string) (r access.SignedOn, _ error) {
	var f codeFlow
	if b, ok := seal.Decrypt(s.cfg.Key, set.keyName("code flow", audience), sealed); !ok || wire.Unmarshal(b, &f) != nil || s.cfg.Clock.Wall().UnixNano() >= f.Ends {
		return r, errs.E(errs.Unauthorized, "", "", "the login has expired, or began at another address")
	}
	c, err := s.connect(ctx, set.OIDC)
	if err != nil {
		return r, err
	}
	p, err := c.FinishCode(ctx, f.Request, response)
	if err != nil {
		return r, err
	}
	return s.logIn(ctx, c, set, audience, p)
}

func (s *Service) beginDevice(ctx context.Context, c *openid.Client, set *settings, audience string) (access.Challenge, error) {
	d, err := c.BeginDevice(ctx, !strings.HasPrefix(audience, ConsoleAudience))
	f := flow{DeviceCode: d.DeviceCode, Ends: s.cfg.Clock.Wall().Add(FlowLimit).UnixNano(), Interval: time.Duration(d.Interval) * time.Second}
	sealed := seal.Encrypt(s.cfg.Key, set.keyName("flow", audience), wire.MustMarshal(f))
	return access.Challenge{Value: sealed, URL: d.VerificationURIComplete, Code: d.UserCode, Interval: f.Interval}, err
}

func (s *Service) poll(ctx context.Context, set *settings, audience string, sealed []byte) (r access.SignedOn, _ error) {
	var f flow
	now, key := s.cfg.Clock.Wall(), set.keyName("flow", audience)
	if b, ok := seal.Decrypt(s.cfg.Key, key, sealed); !ok || wire.Unmarshal(b, &f) != nil || now.UnixNano() >= f.Ends {
		return r, errs.E(errs.Unauthorized, "", "", "the code has expired")
	}
	if now.UnixNano() < f.NotBefore {
		return access.SignedOn{Pending: sealed}, nil
	}
	c, err := s.connect(ctx, set.OIDC)
	if err != nil {
		return r, err
	}
	switch p, err := c.Poll(ctx, f.DeviceCode); err {
	case nil:
		return s.logIn(ctx, c, set, audience, p)
	case openid.ErrSlowDown:
		f.Interval += openid.DefaultInterval
		fallthrough
	case openid.ErrPending:
		f.NotBefore = now.Add(f.Interval).UnixNano()
		return access.SignedOn{Pending: seal.Encrypt(s.cfg.Key, key, wire.MustMarshal(f))}, nil
	default:
		return r, err
	}
}

// logIn finds the user for a person whom the provider has identified, and ties that user to the person's subject.
func (s *Service) logIn(ctx context.Context, c *openid.Client, set *settings, audience string, p *openid.Person) (r access.SignedOn, err error) {
	s.storeAuthMethod(ctx, c)
	now := s.cfg.Clock.Wall()
	if r.Until = now.Add(principal.Validity); p.Refresh != "" {
		r.Until, r.Renewal = now.Add(principal.Renewal), seal.Encrypt(s.cfg.Key, set.keyName("refresh", audience, p.Subject), []byte(p.Refresh))
	}
	_, err = s.change(ctx, s.cfg.State.Do, "", func(set *settings) error {
		if set.OIDC.Issuer != c.Issuer {
			return errs.E(errs.Unauthorized, "", "", "the cluster's provider has changed")
		}
		name, err := set.userFor(p)
		if err == nil {
			r.User, err = s.enabledUser(name)
		}
		if err == nil {
			set.of(r.User).Subject = p.Subject
		}
		return err
	})
	return r, err
}
