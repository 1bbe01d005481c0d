package signon

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/kerberos"
	"github.com/unum-os/unum/internal/auth/openid"
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/seal"
)

const (
	// refreshKept is how long a node remembers the result of a renewal, for a client that has missed the reply.
	refreshKept = 7 * 24 * time.Hour
	// refreshCounts is how long that result stands for the provider's consent.
	refreshCounts = time.Minute
	// maxAudiences bounds those that have taken steps in the last seconds.
	maxAudiences = 4096
	// stepBurst is how many steps an audience can take in a row, and stepEvery how often afterwards.
	stepBurst, stepEvery = 50, 200 * time.Millisecond
)

// ConsoleAudience begins the audience of a web console, whose logins are not renewed.
const ConsoleAudience = "console "

// Config holds the dependencies of a Service.
type Config struct {
	Log     *slog.Logger
	Key     pki.Secret
	Clock   clock.Clock
	State   *stateclient.Client
	Callers *access.Callers
	// ConsoleRedirects returns the redirect addresses of this node's console.
	ConsoleRedirects func() []string
}

// Service implements access.Providers, and the SignOn service of the control API.
type Service struct {
	api.UnimplementedSignOnServer
	cfg       Config
	refreshes sync.Map // func() (refreshed, error), by refresh token
	pauses    openid.Pauses

	mu         sync.Mutex
	client     *openid.Client
	discovered time.Time
	busyUntil  map[string]time.Time // by audience
}

// New creates the Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, busyUntil: map[string]time.Time{}} }

func refuse(provider, format string, args ...any) error {
	return errs.E(errs.Unauthorized, "", "", format, args...).WithRemedy("unum login --%s", provider)
}

// keyName binds what a client holds to its purpose, its audience and the provider.
func (set *settings) keyName(parts ...string) string {
	return fmt.Sprintf("%s %q %q %q", objectName, set.OIDC.Issuer, set.OIDC.ClientID, parts)
}

// ConsoleEnabled reports whether web consoles accept logins through the provider. It does not wait.
func (s *Service) ConsoleEnabled() bool {
	set, _, err := s.load()
	return err == nil && set.Console
}

// admit keeps one audience from flooding the provider.
func (s *Service) admit(audience string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.busyUntil, func(_ string, until time.Time) bool { return time.Until(until) < 0 })
	ahead := max(0, time.Until(s.busyUntil[audience]))
	if ahead > stepBurst*stepEvery || len(s.busyUntil) >= maxAudiences && strings.HasPrefix(audience, ConsoleAudience) {
		return errs.E(errs.Busy, "", "", "there are too many attempts to log in")
	}
	s.busyUntil[audience] = time.Now().Add(ahead + stepEvery)
	return nil
}

// settingsFor returns the current settings if they have a provider.
func (s *Service) settingsFor(ctx context.Context, provider, audience string) (*settings, error) {
	if err := s.admit(audience); err != nil {
		return nil, err
	}
	if err := s.cfg.State.Sync(ctx); err != nil {
		return nil, err
	}
	set, _, err := s.load()
	has := provider == OIDC && set.OIDC.Issuer != "" || provider == Kerberos && set.Keytab != nil
	if err == nil && (!has || strings.HasPrefix(audience, ConsoleAudience) && !set.Console) {
		err = errs.E(errs.Unauthorized, "", "", "the cluster accepts no logins through %.20q", provider).WithRemedy("an administrator can enable them with unum sso")
	}
	return set, err
}

// Begin implements access.Providers.
func (s *Service) Begin(ctx context.Context, provider, audience, redirect string) (none access.Challenge, _ error) {
	set, err := s.settingsFor(ctx, provider, audience)
	if err != nil {
		return none, err
	}
	if provider == Kerberos {
		service, err := kerberos.ParseKeytab(set.Keytab)
		if err != nil {
			return none, err
		}
		return access.Challenge{Service: service.Principal()}, nil
	}
	c, err := s.connect(ctx, set.OIDC)
	if err != nil {
		return none, err
	}
	if set.CodeFlow && redirect != "" {
		return s.beginCode(c, set, audience, redirect)
	}
	return s.beginDevice(ctx, c, set, audience)
}

// Finish implements access.Providers.
func (s *Service) Finish(ctx context.Context, provider, audience string, evidence []byte, response string) (r access.SignedOn, _ error) {
	set, err := s.settingsFor(ctx, provider, audience)
	if err == nil && provider == Kerberos {
		r, err = s.checkTicket(ctx, set, audience, evidence)
	} else if err == nil && response != "" {
		r, err = s.finishCode(ctx, set, audience, evidence, response)
	} else if err == nil {
		r, err = s.poll(ctx, set, audience, evidence)
	}
	if err == nil && r.Pending == nil {
		s.cfg.Log.Info("a user has logged in", "user", r.User.Name, "through", provider, "at", audience)
	}
	return r, err
}

func (s *Service) enabledUser(name string) (state.User, error) {
	u, err := s.cfg.State.View().User(name)
	if errs.Has(err, errs.NotFound) || u.Disabled {
		err = errs.E(errs.Unauthorized, "", "", "the cluster has no user %.100q, or that user is disabled", name).WithRemedy("ask an administrator to run unum user add")
	}
	return u, err
}

func (s *Service) checkTicket(ctx context.Context, set *settings, audience string, request []byte) (r access.SignedOn, _ error) {
	service, err := kerberos.ParseKeytab(set.Keytab)
	if err != nil {
		return r, err
	}
	withoutPAC, err := s.cfg.State.View().Get(kerberos.WithoutPACSetting)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return r, err
	}
	service.AcceptWithoutPAC = strings.TrimSpace(string(withoutPAC.Value)) == "yes"
	var name string
	if name, r.Until, err = service.Verify(request, []byte(audience)); err != nil {
		return r, err
	}
	if !r.Until.After(s.cfg.Clock.Wall()) {
		return r, errs.E(errs.Unauthorized, "", "", "the ticket has expired").WithRemedy("kinit")
	}
	if r.User, err = s.enabledUser(name); err == nil {
		_, err = s.change(ctx, s.cfg.State.Do, "", func(set *settings) error {
			id := set.of(r.User)
			if id.Subject+id.Email != "" { // one provider must be able to lock the user out
				return refuse(OIDC, "user %s logs in through the OIDC provider", name)
			}
			id.Principal = name + "@" + service.Realm
			return nil
		})
	}
	return r, err
}

// Renew implements access.Providers. The caller has passed a read barrier.
func (s *Service) Renew(ctx context.Context, provider, audience string, u state.User, renewal []byte) ([]byte, error) {
	set, _, err := s.load()
	if err != nil {
		return nil, err
	}
	const tokenRefused = "user %s logs in through single sign-on, and cannot use tokens"
	id := set.of(u)
	switch {
	case provider == "" && id.Subject+id.Email != "": // users can invite themselves, and would escape the provider
		return nil, refuse(OIDC, tokenRefused, u.Name)
	case provider == "" && id.Principal != "":
		return nil, refuse(Kerberos, tokenRefused, u.Name)
	case provider == "", provider == Kerberos && id.Principal != "": // the credential ends with the ticket
		return nil, nil
	}
	key := set.keyName("refresh", audience, id.Subject)
	token, ok := seal.Decrypt(s.cfg.Key, key, renewal)
	if !ok {
		return nil, refuse(provider, "the provider or the identity of user %s has changed", u.Name)
	}
	if err := s.admit(audience); err != nil {
		return nil, err
	}
	next, err := s.refresh(context.WithoutCancel(ctx), set.OIDC, string(token))
	return seal.Encrypt(s.cfg.Key, key, []byte(next)), err
}

// refresh shows a token only once, because a provider that replaces it takes a second use for theft.
func (s *Service) refresh(ctx context.Context, cfg openid.Config, token string) (string, error) {
	once, _ := s.refreshes.LoadOrStore(token, sync.OnceValues(func() (r refreshed, _ error) {
		c, err := s.connect(ctx, cfg)
		if r.at = time.Now(); err == nil {
			r.next, err = c.Refresh(ctx, token)
			s.storeAuthMethod(ctx, c)
		}
		if _, known := s.refreshes.Load(r.next); err != nil || known {
			s.refreshes.Delete(token)
		} else {
			time.AfterFunc(refreshKept, func() { s.refreshes.Delete(token) })
		}
		return r, err
	}))
	r, err := once.(func() (refreshed, error))()
	if err == nil && time.Since(r.at) > refreshCounts {
		return s.refresh(ctx, cfg, r.next)
	}
	return r.next, err
}

type refreshed struct {
	next string
	at   time.Time
}
