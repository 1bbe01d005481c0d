// Package openid is the client of an OpenID Connect provider: the authorization code flow with PKCE (RFC 7636), the device
// flow (RFC 8628), and refresh tokens.
//
// Class Unauthorized means that the provider has refused the user permanently. Any other failure may pass, and must not
// end a login.
package openid

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

// requestLimit bounds one request to the provider.
const requestLimit = 8 * time.Second

// Config is a stored format.
type Config struct {
	Issuer   string `cbor:"1,keyasint"`
	ClientID string `cbor:"2,keyasint"`
	Secret   string `cbor:"3,keyasint,omitempty"`
	CA       string `cbor:"4,keyasint,omitempty"` // PEM
	// AuthMethod says how the token endpoint takes the secret. If it is empty or wrong, a refused request reveals it.
	AuthMethod string `cbor:"5,keyasint,omitempty"`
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
		// EntraCloud is set only by Microsoft Entra.
		EntraCloud string `json:"cloud_instance_name"`
	}

	mu            sync.Mutex
	method        string // see AuthMethod
	secretRefused bool   // with each method, so trying both again would only double the refusals
}

func failure(c errs.Class, format string, args ...any) error {
	return errs.E(c, "", "", "identity provider: %.400s", printable.String(fmt.Sprintf(format, args...)))
}

// Discover reads the provider's configuration.
func Discover(ctx context.Context, cfg Config, pauses *Pauses) (*Client, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if cfg.CA != "" {
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(cfg.CA)) {
			return nil, errs.E(errs.Invalid, "", "", "the authority's file has no certificate in PEM format")
		}
	}
	c := &Client{Config: cfg, method: cfg.AuthMethod, http: &http.Client{Transport: guarded{transport, pauses}, Timeout: requestLimit}}
	var err error
	if c.provider, err = oidc.NewProvider(oidc.ClientContext(ctx, c.http), cfg.Issuer); err == nil {
		err = c.provider.Claims(&c.supports)
	}
	if err != nil {
		return nil, failure(errs.Unavailable, "%v", err)
	}
	c.verifier = c.provider.Verifier(&oidc.Config{ClientID: cfg.ClientID})
	return c, nil
}

// scopes returns the scopes to ask for.
func (c *Client) scopes(renewable bool) []string {
	scopes := []string{oidc.ScopeOpenID}
	for _, more := range []string{"email", "profile", oidc.ScopeOfflineAccess} {
		if (len(c.supports.Scopes) == 0 || slices.Contains(c.supports.Scopes, more)) && (renewable || more != oidc.ScopeOfflineAccess) {
			scopes = append(scopes, more)
		}
	}
	return scopes
}

// safeLink reports whether an address from the provider may be printed, and given to a browser.
func safeLink(link string) bool {
	return strings.HasPrefix(link, "https://") && printable.String(link) == link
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

// redeem exchanges a grant for tokens, and verifies them. The device flow has no nonce.
func (c *Client) redeem(ctx context.Context, grant url.Values, nonce string) (*Person, error) {
	var t tokens
	if _, err := c.post(ctx, c.provider.Endpoint().TokenURL, grant, &t); err != nil {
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
	if nonce != "" && id.Nonce != nonce {
		return nil, failure(errs.Unauthorized, "its ID token belongs to another login")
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

func refreshForm(token string) url.Values {
	return url.Values{"grant_type": {"refresh_token"}, "refresh_token": {token}}
}

// Refresh asks whether a login is still good, and returns the token for the next time.
func (c *Client) Refresh(ctx context.Context, token string) (string, error) {
	var t tokens
	_, err := c.post(ctx, c.provider.Endpoint().TokenURL, refreshForm(token), &t)
	if err == nil && t.Access == "" {
		err = failure(errs.Unavailable, "its reply has no access token")
	}
	return cmp.Or(t.Refresh, token), err
}
