package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// MethodSignOn is a step of a login through an identity provider: signOnRequest -> loginReply.
const MethodSignOn = "node.signon"

// providerLimit bounds a renewal through a provider, which several storage nodes may fail to reach.
const providerLimit = 30 * time.Second

// maxProviderRetry bounds the pause between two attempts to renew a login through a provider.
const maxProviderRetry = 5 * time.Minute

// renewalSuffix names the file beside a login that has its SignedOn.Renewal.
const renewalSuffix = ".renewal"

// Providers is the cluster's single sign-on. An audience says who logs in, so that nobody else can use its messages.
type Providers interface {
	// Begin takes the address that a browser can return to, or "" if the caller knows only the device flow.
	Begin(ctx context.Context, provider, audience, redirect string) (Challenge, error)
	// Finish takes a response only in the code flow, as in api.LoginRequest.
	Finish(ctx context.Context, provider, audience string, evidence []byte, response string) (SignedOn, error)
	// Renew decides whether a user keeps a login, and returns its next renewal. provider is empty for a token's login.
	Renew(ctx context.Context, provider, audience string, u state.User, renewal []byte) ([]byte, error)
}

// Challenge is as in api.BeginLoginResponse.
type Challenge struct {
	Value    []byte        `cbor:"1,keyasint"`
	Service  string        `cbor:"2,keyasint,omitempty"`
	URL      string        `cbor:"3,keyasint,omitempty"`
	Code     string        `cbor:"4,keyasint,omitempty"`
	Interval time.Duration `cbor:"5,keyasint,omitempty"`
	State    string        `cbor:"6,keyasint,omitempty"`
}

// SignedOn is the result of a login.
type SignedOn struct {
	Pending []byte // if set, there is no result yet, and this is the evidence for the next attempt
	User    state.User
	Until   time.Time
	Renewal []byte // encrypted; the client keeps it
}

type signOnRequest struct {
	Provider string `cbor:"1,keyasint"`
	Evidence []byte `cbor:"2,keyasint,omitempty"` // none asks for the challenge
	Redirect string `cbor:"3,keyasint,omitempty"`
	Response string `cbor:"4,keyasint,omitempty"`
}

// SetProviders must be called on a storage node before it serves requests.
func (au *Authority) SetProviders(p Providers) {
	au.providers = p
	au.cfg.RPC.Handle(MethodSignOn, au.serveSignOn)
}

// audience names a node by its cluster's authority, because another cluster could choose the same name.
func audience(h *pki.Holder, n ids.Node) string {
	return fmt.Sprintf("%v of %x", n, h.Trust().Fingerprint())
}

func (au *Authority) serveSignOn(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q signOnRequest
	ca, err := au.CA()
	if err = cmp.Or(err, wire.Unmarshal(req, &q)); err != nil {
		return nil, nil, err
	}
	if len(q.Evidence) == 0 {
		c, err := au.providers.Begin(ctx, q.Provider, audience(au.cfg.Holder, from), q.Redirect)
		return loginReply{Challenge: c}, nil, err
	}
	s, err := au.providers.Finish(ctx, q.Provider, audience(au.cfg.Holder, from), q.Evidence, q.Response)
	if errs.Has(err, errs.Unauthorized) {
		err = au.cfg.Gate.RefuseLogin(ctx, from, err)
	}
	if err != nil || s.Pending != nil {
		return loginReply{Challenge: Challenge{Value: s.Pending}}, nil, err
	}
	c, err := principal.New(au.cfg.File.Cluster, s.User.Name, s.User.UID, s.User.GID, s.User.Groups, from, au.cfg.Clock.Wall(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	c.Provider, c.Renewable, c.Expires = q.Provider, min(c.Renewable, s.Until.UnixNano()), min(c.Expires, s.Until.UnixNano())
	p, err := principal.Sign(ca, c.Bind(au.cfg.Keys.Secret()))
	return loginReply{Proof: p, Renewal: s.Renewal}, nil, err
}

// SignOn makes one step of a login through a provider. It returns the login, or else the challenge for the next step.
// See Providers for redirect and response.
func (lg *Logins) SignOn(ctx context.Context, uid uint32, provider string, evidence []byte, redirect, response string) (*Login, Challenge, error) {
	if err := lg.checkRole(); err != nil {
		return nil, Challenge{}, err
	}
	r, err := lg.request(ctx, MethodSignOn, signOnRequest{provider, evidence, redirect, response}, nil)
	if r.Challenge.Service != "" { // with a challenge of its choice, a cluster could use the user's ticket at another
		r.Challenge.Value = []byte(audience(lg.cfg.Holder, lg.cfg.Self))
	}
	if err != nil || r.Proof == nil {
		return nil, r.Challenge, err
	}
	l, err := lg.save(uid, r, nil)
	return l, Challenge{}, err
}

// nextRetry returns the pause that follows a renewal of l if that fails. A provider counts failed requests against a
// rate limit, so the pause doubles, but not while no storage node is connected: those attempts do not reach the provider.
func (l *Login) nextRetry(connected bool) time.Duration {
	if l.Credential.Provider == "" || !connected {
		return renewRetry
	}
	return backoff.After(l.retry, renewRetry, maxProviderRetry)
}

// renew asks for a newer credential.
func (lg *Logins) renew(ctx context.Context, uid uint32, l *Login) (loginReply, error) {
	limit := renewLimit
	if l.Credential.Provider != "" {
		limit = providerLimit
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	renewal, err := pki.Load(lg.cfg.Dir.FS, lg.path(uid)+renewalSuffix)
	if err != nil && !errs.Has(err, errs.NotFound) && !errors.Is(err, os.ErrNotExist) {
		return loginReply{}, err
	}
	return lg.request(ctx, MethodRelogin, renewal, l.Proof)
}

// saveRenewal removes the file if there is no renewal.
func (lg *Logins) saveRenewal(uid uint32, renewal []byte) error {
	if renewal != nil {
		return disk.Replace(lg.cfg.Dir.FS, lg.path(uid)+renewalSuffix, renewal)
	}
	if err := lg.cfg.Dir.FS.Remove(lg.path(uid) + renewalSuffix); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
