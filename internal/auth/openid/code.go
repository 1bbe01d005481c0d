package openid

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"net/http"
	"net/url"
	"slices"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/unum-os/unum/internal/base/errs"
)

const googleIssuer = "https://accounts.google.com"

// CodeRequest is what one authorization code flow must remember until the browser returns. Verifier is secret.
type CodeRequest struct {
	Redirect string `cbor:"1,keyasint"`
	State    string `cbor:"2,keyasint"`
	Nonce    string `cbor:"3,keyasint"`
	Verifier string `cbor:"4,keyasint"`
}

// BeginCode starts an authorization code flow, and returns the address to open in a browser. It sends no request.
func (c *Client) BeginCode(redirect string, renewable bool) (link string, _ CodeRequest, _ error) {
	r := CodeRequest{Redirect: redirect, State: rand.Text(), Nonce: rand.Text(), Verifier: oauth2.GenerateVerifier()}
	cfg := oauth2.Config{ClientID: c.ClientID, Endpoint: c.provider.Endpoint(), RedirectURL: redirect, Scopes: c.scopes(renewable)}
	if !safeLink(cfg.Endpoint.AuthURL) {
		return "", r, failure(errs.NotSupported, "it does not offer the authorization code flow over HTTPS")
	}
	options := []oauth2.AuthCodeOption{oauth2.S256ChallengeOption(r.Verifier), oidc.Nonce(r.Nonce)}
	// The standard gives no refresh token without prompt=consent. Entra gives one regardless, and with that parameter
	// it ignores an administrator's consent, which locks out users who may not consent themselves.
	if slices.Contains(cfg.Scopes, oidc.ScopeOfflineAccess) && c.supports.EntraCloud == "" {
		options = append(options, oauth2.SetAuthURLParam("prompt", "consent"))
	}
	// Google lacks that scope and has a parameter instead. Without the prompt, only a user's first login is renewable.
	if renewable && c.Issuer == googleIssuer {
		options = append(options, oauth2.AccessTypeOffline, oauth2.ApprovalForce)
	}
	return cfg.AuthCodeURL(r.State, options...), r, nil
}

// FinishCode redeems the provider's response, which is the query of the address that the browser has returned to.
func (c *Client) FinishCode(ctx context.Context, r CodeRequest, response string) (*Person, error) {
	q, err := url.ParseQuery(response)
	switch {
	case err != nil || subtle.ConstantTimeCompare([]byte(q.Get("state")), []byte(r.State)) != 1:
		return nil, failure(errs.Unauthorized, "its response belongs to another login")
	case q.Has("iss") && q.Get("iss") != c.Issuer: // RFC 9207
		return nil, failure(errs.Unauthorized, "the response comes from another issuer")
	case q.Has("error"):
		return nil, failure(errs.Unauthorized, "%s %s", q.Get("error"), q.Get("error_description"))
	case q.Get("code") == "":
		return nil, failure(errs.Unauthorized, "its response has no code")
	}
	return c.redeem(ctx, url.Values{"grant_type": {"authorization_code"}, "code": {q.Get("code")}, "redirect_uri": {r.Redirect}, "code_verifier": {r.Verifier}}, r.Nonce)
}

// RefusesCode reports whether an authorization code flow with this redirect address is known to fail. A provider must not
// send a browser to an address that is not registered, so it shows an error page of its own. Some do that only after
// the user's password, so false proves nothing.
func (c *Client) RefusesCode(ctx context.Context, redirect string) (bool, error) {
	link, _, err := c.BeginCode(redirect, false)
	if err != nil {
		return true, nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, link, nil)
	if err != nil {
		return false, failure(errs.Unavailable, "%v", err)
	}
	browser := *c.http
	browser.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	resp, err := browser.Do(req)
	if err != nil {
		return false, failure(errs.Unavailable, "%v", err)
	}
	resp.Body.Close()
	if resp.StatusCode >= http.StatusInternalServerError {
		return false, failure(errs.Unavailable, "its authorization endpoint answers with status %d", resp.StatusCode)
	}
	next, err := resp.Location()
	return resp.StatusCode >= http.StatusBadRequest || err == nil && next.Query().Has("error"), nil
}
