package openid

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// beginCode returns a new request, and its parameters as the browser carries them.
func beginCode(t *testing.T, c *Client, renewable bool) (CodeRequest, url.Values) {
	t.Helper()
	link, r, err := c.BeginCode(testRedirect, renewable)
	if err != nil || strings.Contains(link, c.Secret) || strings.Contains(link, r.Verifier) {
		t.Fatalf("%s: %v", link, err)
	}
	u, _ := url.Parse(link)
	return r, u.Query()
}

func TestCodeFlowRefusesOtherLogins(t *testing.T) {
	p := newStrictProvider(t, secretBasic)
	c := p.client(nil)
	_, other := beginCode(t, c, true)
	for name, want := range map[string]string{
		"harmless": "", "state": "response belongs to another login", "nonce": "token belongs to another login", "code_challenge": "invalid_grant",
		"iss": "another issuer", "error": "access_denied", "code": "no code",
	} {
		r, request := beginCode(t, c, true)
		response := url.Values{"code": {"good"}, "state": {request.Get("state")}, "iss": {c.Issuer}}
		request.Set(name, other.Get(name))
		response.Set(name, map[string]string{"state": other.Get("state"), "iss": "https://other", "error": "access_denied"}[name])
		p.set(func() { p.authorized = request })
		person, err := c.FinishCode(t.Context(), r, response.Encode())
		if want == "" && (err != nil || person.Subject != "ana") || want != "" && (!errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", name, err, want)
		}
	}
}

func TestConsentIsRequestedOnlyWhereNeeded(t *testing.T) {
	for _, c := range []struct {
		discovery string
		renewable bool
		prompt    string
	}{{"", true, "consent"}, {"", false, ""}, {`"cloud_instance_name":"microsoftonline.com",`, true, ""}} {
		p := newStrictProvider(t, secretPost)
		p.set(func() { p.discovery = c.discovery })
		if _, q := beginCode(t, p.client(nil), c.renewable); q.Get("prompt") != c.prompt || strings.Contains(q.Get("scope"), "offline_access") != c.renewable {
			t.Errorf("%+v: %v", c, q)
		}
	}
}

func TestGoogleIsAskedForARefreshToken(t *testing.T) {
	p := newStrictProvider(t, secretPost)
	p.set(func() { p.discovery = `"scopes_supported":["openid","email","profile"],` })
	c := p.client(nil)
	for _, want := range []struct {
		issuer    string
		renewable bool
		options   string
	}{{c.Issuer, true, " "}, {googleIssuer, false, " "}, {googleIssuer, true, "offline consent"}} {
		c.Issuer = want.issuer
		if _, q := beginCode(t, c, want.renewable); q.Get("access_type")+" "+q.Get("prompt") != want.options || q.Get("scope") != "openid email profile" {
			t.Errorf("%+v: %v", want, q)
		}
	}
}

func TestRefusesCode(t *testing.T) {
	p := newStrictProvider(t, secretPost)
	for _, c := range []struct {
		status          int
		location        string
		refused, failed bool
	}{{200, "", false, false}, {302, "/login", false, false}, {400, "", true, false}, {303, "/page?error=invalid_request", true, false}, {502, "", false, true}} {
		p.set(func() {
			p.override = func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", c.location)
				w.WriteHeader(c.status)
			}
		})
		if refused, err := p.client(nil).RefusesCode(t.Context(), testRedirect); refused != c.refused || (err != nil) != c.failed {
			t.Errorf("%+v: %t, %v", c, refused, err)
		}
	}
}
