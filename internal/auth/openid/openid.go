// Package openid is the client of an OpenID Connect provider: the device flow (RFC 8628), and refresh tokens.
//
// Class Unauthorized means that the provider has refused the user permanently. Any other failure may pass, and must not
// end a login.
package openid

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

const (
	// requestLimit bounds one request to the provider.
	requestLimit = 8 * time.Second
	// maxReply bounds the bytes of its replies.
	maxReply = 1 << 20
	// DefaultInterval is the pause between two polls if the provider names none. ErrSlowDown adds as much.
	DefaultInterval = 5 * time.Second
)

// These errors of Poll mean that the user has not decided yet.
var (
	ErrPending  = errors.New("the login has not been confirmed yet")
	ErrSlowDown = errors.New("the provider asks for fewer requests")
)

// Config is a stored format.
type Config struct {
	Issuer   string `cbor:"1,keyasint"`
	ClientID string `cbor:"2,keyasint"`
	Secret   string `cbor:"3,keyasint,omitempty"`
	CA       string `cbor:"4,keyasint,omitempty"` // PEM
}

// Client talks to one provider.
type Client struct {
	Config
	http     *http.Client
	provider *oidc.Provider
	verifier *oidc.IDTokenVerifier
	supports struct {
		Scopes []string `json:"scopes_supported"`
		Auth   []string `json:"token_endpoint_auth_methods_supported"`
	}
}

// guarded allows only HTTPS, and bounds replies.
type guarded struct{ http.RoundTripper }

func (g guarded) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" {
		return nil, errors.New("the provider's addresses must begin with https://")
	}
	resp, err := g.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxReply)
	}
	return resp, err
}

func failure(c errs.Class, format string, args ...any) error {
	return errs.E(c, "", "", "identity provider: %.400s", printable.String(fmt.Sprintf(format, args...)))
}

// Discover reads the provider's configuration.
func Discover(ctx context.Context, cfg Config) (*Client, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if cfg.CA != "" {
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(cfg.CA)) {
			return nil, errs.E(errs.Invalid, "", "", "the authority's file has no certificate in PEM format")
		}
	}
	c := &Client{Config: cfg, http: &http.Client{Transport: guarded{transport}, Timeout: requestLimit}}
	var err error
	if c.provider, err = oidc.NewProvider(oidc.ClientContext(ctx, c.http), cfg.Issuer); err == nil {
		err = c.provider.Claims(&c.supports)
	}
	if err != nil {
		return nil, failure(errs.Unavailable, "%v", err)
	}
	if c.provider.Endpoint().DeviceAuthURL == "" {
		return nil, failure(errs.NotSupported, "it does not offer the device flow")
	}
	c.verifier = c.provider.Verifier(&oidc.Config{ClientID: cfg.ClientID})
	return c, nil
}

// post sends one authenticated request. Package oauth2 can neither poll once nor authenticate a device request.
func (c *Client) post(ctx context.Context, to string, form url.Values, reply any) error {
	// Some providers read the secret of a device request only from the form, and others allow each client one way.
	if c.Secret != "" && slices.Contains(c.supports.Auth, "client_secret_post") {
		if err := c.send(ctx, to, maps.Clone(form), false, reply); err != errClient {
			return err
		}
	}
	return c.send(ctx, to, form, true, reply)
}

var errClient = failure(errs.Unavailable, "it refuses the client's ID or secret (invalid_client)")

func (c *Client) send(ctx context.Context, to string, form url.Values, basic bool, reply any) error {
	form.Set("client_id", c.ClientID)
	if c.Secret != "" && !basic {
		form.Set("client_secret", c.Secret)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, strings.NewReader(form.Encode()))
	if err != nil {
		return failure(errs.Unavailable, "%v", err)
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if req.Header.Set("Accept", "application/json"); c.Secret != "" && basic {
		req.SetBasicAuth(url.QueryEscape(c.ClientID), url.QueryEscape(c.Secret))
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return failure(errs.Unavailable, "%v", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	var problem struct {
		Code string `json:"error"`
		Text string `json:"error_description"`
	}
	err = cmp.Or(err, json.Unmarshal(body, &problem), json.Unmarshal(body, reply))
	switch problem.Code {
	case "authorization_pending":
		return ErrPending
	case "slow_down":
		return ErrSlowDown
	case "invalid_client":
		return errClient
	case "invalid_grant", "access_denied", "expired_token", "invalid_request": // Dex answers a revoked token with the last
		return failure(errs.Unauthorized, "%s %s", problem.Code, problem.Text)
	}
	if err != nil || problem.Code != "" || resp.StatusCode != http.StatusOK {
		return failure(errs.Unavailable, "status %d: %s %s", resp.StatusCode, cmp.Or(problem.Code, "an unexpected reply"), problem.Text)
	}
	return nil
}

// Begin starts a device flow. The result has its Interval and VerificationURIComplete.
func (c *Client) Begin(ctx context.Context, renewable bool) (d oauth2.DeviceAuthResponse, _ error) {
	scope := oidc.ScopeOpenID
	for _, more := range []string{"email", "profile", oidc.ScopeOfflineAccess} {
		if (len(c.supports.Scopes) == 0 || slices.Contains(c.supports.Scopes, more)) && (renewable || more != oidc.ScopeOfflineAccess) {
			scope += " " + more
		}
	}
	if err := c.post(ctx, c.provider.Endpoint().DeviceAuthURL, url.Values{"scope": {scope}}, &d); err != nil {
		return d, err
	}
	d.VerificationURIComplete = cmp.Or(d.VerificationURIComplete, d.VerificationURI)
	if shown := d.VerificationURIComplete + d.UserCode; d.DeviceCode == "" || !strings.HasPrefix(shown, "https://") || printable.String(shown) != shown {
		return d, failure(errs.Unavailable, "its device code or address is invalid")
	}
	if d.Interval <= 0 || d.Interval > 60 {
		d.Interval = int64(DefaultInterval.Seconds())
	}
	return d, nil
}

// Person is who has logged in.
type Person struct {
	Subject string
	Claims  map[string]any
	Refresh string // empty if the provider gives no refresh token
}

// Claim returns a claim that is a string. An email address counts only if the provider has verified it.
func (p *Person) Claim(name string) string {
	value, _ := p.Claims[name].(string)
	if name == "email" && fmt.Sprint(p.Claims["email_verified"]) != "true" {
		return ""
	}
	return value
}

type tokens struct {
	ID      string `json:"id_token"`
	Access  string `json:"access_token"`
	Refresh string `json:"refresh_token"`
}

// Poll asks once whether the user has confirmed a device code.
func (c *Client) Poll(ctx context.Context, deviceCode string) (*Person, error) {
	var t tokens
	form := url.Values{"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {deviceCode}}
	if err := c.post(ctx, c.provider.Endpoint().TokenURL, form, &t); err != nil {
		return nil, err
	}
	p := &Person{Refresh: t.Refresh}
	id, err := c.verifier.Verify(ctx, t.ID)
	if err == nil {
		p.Subject, err = id.Subject, id.Claims(&p.Claims)
	}
	if err != nil {
		return nil, failure(errs.Unauthorized, "its ID token is invalid: %v", err)
	}
	if party := p.Claim("azp"); p.Subject == "" || party != "" && party != c.ClientID {
		return nil, failure(errs.Unauthorized, "its ID token has no subject, or is for another client")
	}
	// Some providers give the other claims only here. Without them, a known subject still logs in.
	info, err := c.provider.UserInfo(oidc.ClientContext(ctx, c.http), oauth2.StaticTokenSource(&oauth2.Token{AccessToken: t.Access}))
	if err == nil && info.Subject == p.Subject {
		if info.Email != "" && info.Email != p.Claim("email") {
			delete(p.Claims, "email_verified")
		}
		_ = info.Claims(&p.Claims)
	}
	return p, nil
}

// Refresh asks whether a login is still good, and returns the token for the next time.
func (c *Client) Refresh(ctx context.Context, token string) (string, error) {
	var t tokens
	err := c.post(ctx, c.provider.Endpoint().TokenURL, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {token}}, &t)
	if err == nil && t.Access == "" {
		err = failure(errs.Unavailable, "its reply has no access token")
	}
	return cmp.Or(t.Refresh, token), err
}
