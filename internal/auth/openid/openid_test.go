package openid

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// No real provider issues these tokens. The cluster test uses a real one.
func TestFalseTokens(t *testing.T) {
	public, key, _ := ed25519.GenerateKey(nil)
	_, otherKey, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	provider := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/keys":
			fmt.Fprintf(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`, encode(public))
		case r.URL.Path != "/token":
			fmt.Fprintf(w, `{"issuer":"%s","jwks_uri":"%[1]s/keys","token_endpoint":"%[1]s/token","device_authorization_endpoint":"%[1]s/device",
				"id_token_signing_alg_values_supported":["EdDSA"]}`, "https://"+r.Host)
		case r.FormValue("refresh_token") != "":
			io.WriteString(w, r.FormValue("refresh_token"))
		default:
			fmt.Fprintf(w, `{"id_token":%q}`, r.FormValue("device_code"))
		}
	}))
	defer provider.Close()
	cfg := Config{Issuer: provider.URL, ClientID: "unum", CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: provider.Certificate().Raw}))}
	c, err := Discover(t.Context(), cfg, &Pauses{})
	if err != nil {
		t.Fatal(err)
	}
	for claim, value := range map[string]any{"harmless": 1, "iss": "https://other", "aud": "other", "azp": "other", "exp": 1, "sub": "", "forged": 1} {
		claims, signer := map[string]any{"iss": provider.URL, "aud": "unum", "sub": "1", "exp": time.Now().Add(time.Hour).Unix()}, key
		if claims[claim] = value; claim == "forged" {
			signer = otherKey
		}
		b, _ := json.Marshal(claims)
		signed := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode(b)
		if _, err := c.Poll(t.Context(), signed+"."+encode(ed25519.Sign(signer, []byte(signed)))); (err == nil) != (claim == "harmless") {
			t.Errorf("%s: %v", claim, err)
		}
	}
	for reply, want := range map[string]errs.Class{`{"error":"invalid_grant"}`: errs.Unauthorized, `{"error":"interaction_required"}`: errs.Unauthorized,
		`{"error":"invalid_client"}`: errs.Unavailable, "<html>": errs.Unavailable, "{}": errs.Unavailable} {
		if _, err := c.Refresh(t.Context(), reply); !errs.Has(err, want) {
			t.Errorf("%s: %v, want class %v", reply, err, want)
		}
	}
	for _, cfg.Issuer = range []string{provider.URL + "/other", strings.Replace(provider.URL, "https", "http", 1)} {
		if _, err := Discover(t.Context(), cfg, &Pauses{}); err == nil {
			t.Errorf("the issuer %s was accepted", cfg.Issuer)
		}
	}
}
