package openid

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// The ways to send a client's secret.
const (
	secretBasic = "client_secret_basic"
	secretPost  = "client_secret_post"
)

var errClient = failure(errs.Unavailable, "it refuses the client's ID or secret (invalid_client)")

// AuthMethod returns the value for Config.AuthMethod: the method that the token endpoint has last accepted, if any.
func (c *Client) AuthMethod() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.method
}

// authMethods returns the methods to try, in order.
func (c *Client) authMethods() []string {
	if c.Secret == "" {
		return []string{""}
	}
	if !slices.Contains(c.supports.Auth, secretPost) {
		return []string{secretBasic}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// The form comes first, because Dex ignores the header of a device request without reporting an error.
	methods := []string{secretPost, secretBasic}
	if c.method == secretBasic {
		slices.Reverse(methods)
	}
	if c.secretRefused && c.method != "" {
		return methods[:1]
	}
	return methods
}

// post sends an authenticated request. Package oauth2 can neither poll once nor authenticate a device request.
// authenticated reports that the provider has got past the client's secret, even if it has then refused the request.
//
// Discovery lists the methods of all clients, but a provider may allow each client only one, and may count refusals
// against a rate limit. So post remembers the method that works, and tries the other only after a refusal.
func (c *Client) post(ctx context.Context, to string, form url.Values, reply any) (authenticated bool, err error) {
	var method string
	for _, method = range c.authMethods() {
		if authenticated, err = c.send(ctx, to, maps.Clone(form), method, reply); err != errClient {
			break
		}
	}
	if to == c.provider.Endpoint().TokenURL {
		c.mu.Lock()
		defer c.mu.Unlock()
		if authenticated {
			c.method, c.secretRefused = method, false
		} else if err == errClient {
			c.secretRefused = true
		}
	}
	return authenticated, err
}

func (c *Client) send(ctx context.Context, to string, form url.Values, method string, reply any) (authenticated bool, _ error) {
	form.Set("client_id", c.ClientID)
	if method == secretPost {
		form.Set("client_secret", c.Secret)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, strings.NewReader(form.Encode()))
	if err != nil {
		return false, failure(errs.Unavailable, "%v", err)
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if req.Header.Set("Accept", "application/json"); method == secretBasic {
		req.SetBasicAuth(url.QueryEscape(c.ClientID), url.QueryEscape(c.Secret))
	}
	resp, err := c.http.Do(req)
	if pause, ok := errors.AsType[pauseError](err); ok {
		return false, errs.E(errs.Unavailable, "", "", "identity provider: %w", pause)
	} else if err != nil {
		return false, failure(errs.Unavailable, "%v", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	var problem struct {
		Code string `json:"error"`
		Text string `json:"error_description"`
	}
	err = cmp.Or(err, json.Unmarshal(body, &problem), json.Unmarshal(body, reply))
	if problem.Code == "invalid_client" || problem.Code == "unauthorized_client" && resp.StatusCode == http.StatusUnauthorized { // Keycloak sends the latter
		return false, errClient
	}
	switch problem.Code {
	case "authorization_pending":
		return true, ErrPending
	case "slow_down":
		return true, ErrSlowDown
	case "invalid_grant", "access_denied", "expired_token",
		"invalid_request",                                            // Dex answers a revoked token with this
		"interaction_required", "login_required", "consent_required": // only a new login can satisfy the provider
		return true, failure(errs.Unauthorized, "%s %s", problem.Code, problem.Text)
	}
	if err != nil || problem.Code != "" || resp.StatusCode != http.StatusOK {
		return problem.Code != "" && resp.StatusCode < http.StatusInternalServerError,
			failure(errs.Unavailable, "status %d: %s %s", resp.StatusCode, cmp.Or(problem.Code, "an unexpected reply"), problem.Text)
	}
	return true, nil
}

// CheckSecret finds the AuthMethod, and fails if the token endpoint refuses the client. It presents a refresh token that
// does not exist, because no valid request is possible without a user.
func (c *Client) CheckSecret(ctx context.Context) error {
	authenticated, err := c.post(ctx, c.provider.Endpoint().TokenURL, refreshForm("unum-checks-its-client"), &tokens{})
	if authenticated {
		return nil
	}
	return err
}
