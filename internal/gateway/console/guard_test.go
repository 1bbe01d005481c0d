package console

import (
	"crypto/tls"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestForeignRequestsAreRefused(t *testing.T) {
	v := newRig(t).visitor(1000)
	for _, c := range []struct {
		line, host string
		header     []string
		want       int
	}{
		{"GET /api/session", "localhost:8000", []string{"Origin", "http://localhost:8000", "Sec-Fetch-Site", "same-origin"}, 200},
		{"GET /api/session", "[::1]:8000", nil, 200},
		{"GET /", "rebound.example", nil, 421},
		{"GET /api/session", "rebound.example:7404", []string{"Origin", "http://rebound.example:7404"}, 421},
		{"GET /api/session", "localhost.example", nil, 421},
		{"GET /api/session", "192.0.2.1", nil, 421},
		{"POST /api/logout", "", []string{"Origin", "http://other.example"}, 403},
		{"POST /api/logout", "", []string{"Origin", "http://127.0.0.1:1"}, 403},
		{"POST /api/logout", "", []string{"Origin", "null"}, 403},
		{"OPTIONS /api/logout", "", []string{"Origin", "http://other.example"}, 403},
		{"GET /api/session", "", []string{"Sec-Fetch-Site", "same-site"}, 403},
		{"GET /app.js", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "script"}, 403},
		{"GET /", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "iframe"}, 403},
		{"GET /", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document"}, 200},
		{"GET /terminal.html?name=web", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document"}, 403},
		{"GET /api/logout", "", nil, 404},
		{"GET /pages", "", nil, 404},
		{"GET /api/session", "", nil, 200}, // none of the above has ended it
	} {
		req := v.request(c.line, nil)
		req.Host = c.host
		for i := 0; i < len(c.header); i += 2 {
			req.Header.Set(c.header[i], c.header[i+1])
		}
		resp, body := v.do(req)
		if resp.StatusCode != c.want {
			t.Errorf("%v: status %d: %s", c, resp.StatusCode, body)
		}
		if h := resp.Header; h.Get("Content-Security-Policy") != contentPolicy || h.Get("Set-Cookie") != "" || h.Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("%v: header %v", c, h)
		}
	}
}

func TestOnlyTwoPagesRelaxThePolicy(t *testing.T) {
	v := newRig(t).visitor(1000)
	for page, added := range map[string]string{"/": "", "/terminal.js": "", "/terminal.html": " 'unsafe-inline'", "/screen.html": " data:"} {
		resp, _ := v.do(v.request("GET "+page, nil))
		policy := resp.Header.Get("Content-Security-Policy")
		if rest := strings.Replace(policy, added, "", 1); rest != contentPolicy || !strings.Contains(policy, added) || !strings.Contains(policy, "script-src 'self';") {
			t.Errorf("%s: %s", page, policy)
		}
	}
}

func TestOtherAddressesUseTLS(t *testing.T) {
	donor := httptest.NewTLSServer(nil) // its certificate names example.com and 127.0.0.1
	defer donor.Close()
	v := newRig(t, func(c *Config) {
		c.Addr, c.Hostname = ":0", func(ids.Node) string { return "127.0.0.1" }
		c.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &donor.TLS.Certificates[0], nil }}
	}).invite(1000)
	if !strings.HasPrefix(v.base, "https://127.0.0.1:") {
		t.Fatalf("the link begins with %s", v.base)
	}
	v.client = donor.Client()
	for host, want := range map[string]int{"example.com": 200, "rebound.example": 421} {
		req := v.request("GET /", nil)
		req.Host = host
		req.Header.Set("Origin", "https://"+host)
		if resp, _ := v.do(req); resp.StatusCode != want {
			t.Errorf("host %s: status %d", host, resp.StatusCode)
		}
	}
	var session struct{ Token string }
	v.call("POST /api/login", &session)
	v.token = session.Token
	v.terminal()
	v.base = strings.Replace(v.base, "https", "http", 1)
	v.want(http.StatusBadRequest, "POST /api/login", "")
}

func TestAssetsHaveTypes(t *testing.T) {
	fs.WalkDir(assets, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() && assetTypes[path.Ext(name)] == "" {
			t.Errorf("%s has no content type (%v)", name, err)
		}
		return nil
	})
}
