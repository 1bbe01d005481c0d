package openid

import (
	"cmp"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"

	"golang.org/x/oauth2"
)

const testRedirect = "http://localhost:7405/login"

// strictProvider has the habits of providers that cannot run in a test. The cluster tests use a real one.
type strictProvider struct {
	t   *testing.T
	cfg Config

	mu         sync.Mutex
	method     string           // the only one that it accepts
	discovery  string           // further fields
	override   http.HandlerFunc // answers instead of the token and authorization endpoints
	authorized url.Values       // the request that the code stands for
	requests   int              // to the token endpoint
}

func newStrictProvider(t *testing.T, method string) *strictProvider {
	p := &strictProvider{t: t, method: method}
	public, key, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if r.URL.Path == "/token" {
			p.requests++
		}
		_, basic, _ := r.BasicAuth()
		switch secrets := map[string]string{secretBasic: basic, secretPost: r.PostFormValue("client_secret")}; {
		case r.URL.Path == "/keys":
			fmt.Fprintf(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`, encode(public))
		case r.URL.Path == "/.well-known/openid-configuration":
			fmt.Fprintf(w, `{%s "issuer":"%s","jwks_uri":"%[2]s/keys","token_endpoint":"%[2]s/token","authorization_endpoint":"%[2]s/authorize",
				"device_authorization_endpoint":"%[2]s/device","id_token_signing_alg_values_supported":["EdDSA"],
				"token_endpoint_auth_methods_supported":["client_secret_basic","client_secret_post"]}`, p.discovery, "https://"+r.Host)
		case r.URL.Path == "/device":
			fmt.Fprint(w, `{"device_code":"d","user_code":"u","verification_uri":"https://example.org"}`)
		case p.override != nil:
			p.override(w, r)
		case secrets[p.method] != "secret":
			http.Error(w, `{"error":"invalid_client"}`, http.StatusUnauthorized)
		case r.FormValue("refresh_token") == "good":
			fmt.Fprint(w, `{"access_token":"a"}`)
		case r.FormValue("code") != "good" || r.FormValue("redirect_uri") != p.authorized.Get("redirect_uri") || p.authorized.Get("code_challenge_method") != "S256" ||
			oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")) != p.authorized.Get("code_challenge"):
			http.Error(w, `{"error":"invalid_grant"}`, http.StatusBadRequest)
		default:
			claims, _ := json.Marshal(map[string]any{"iss": "https://" + r.Host, "aud": "unum", "sub": "ana", "nonce": p.authorized.Get("nonce"), "exp": time.Now().Add(time.Hour).Unix()})
			signed := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode(claims)
			fmt.Fprintf(w, `{"id_token":"%s.%s"}`, signed, encode(ed25519.Sign(key, []byte(signed))))
		}
	}))
	t.Cleanup(server.Close)
	p.cfg = Config{Issuer: server.URL, ClientID: "unum", Secret: "secret", CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))}
	return p
}

func (p *strictProvider) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

func (p *strictProvider) client(pauses *Pauses) *Client {
	p.t.Helper()
	c, err := Discover(p.t.Context(), p.cfg, cmp.Or(pauses, &Pauses{}))
	if err != nil {
		p.t.Fatal(err)
	}
	return c
}

// wantRefreshes refreshes a token three times, and checks the outcome and the number of requests since the last call.
func (p *strictProvider) wantRefreshes(c *Client, succeed bool, requests int) {
	p.t.Helper()
	for range 3 {
		if _, err := c.Refresh(p.t.Context(), "good"); (err == nil) != succeed {
			p.t.Fatalf("refresh: %v, want success: %t", err, succeed)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.requests != requests {
		p.t.Fatalf("%d requests, want %d", p.requests, requests)
	}
	p.requests = 0
}
