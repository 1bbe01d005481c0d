package registry

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// noNetwork answers every request itself.
type noNetwork struct{}

func (noNetwork) RoundTrip(*http.Request) (*http.Response, error) { return nil, io.EOF }

func TestPlainHTTP(t *testing.T) {
	for _, c := range []struct {
		registry, url string
		asked, sent   bool
	}{
		{"registry.invalid", "https://registry.invalid/", false, true},
		{"registry.invalid", "http://registry.invalid/", false, false},
		{"registry.invalid", "http://registry.invalid/", true, true},
		{"registry.invalid", "http://localhost/", false, false},
		{"10.0.0.1:5000", "http://10.0.0.1:5000/", false, false},
		{"[::1]:5000", "http://[::1]:5000/", false, true},
		{"localhost:5000", "http://localhost:5000/", false, true},
		{"localhost:5000", "http://tokens.invalid/", false, false},
	} {
		g := newGuard(c.registry, Options{PlainHTTP: c.asked})
		g.next = noNetwork{}
		if _, err := g.RoundTrip(httptest.NewRequest("GET", c.url, nil)); (err == io.EOF) != c.sent {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestUnknownAuthority(t *testing.T) {
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a request was sent") }))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	defer s.Close()
	if err := Login(t.Context(), s.Listener.Addr().String(), "ana", "secret", Options{}); err == nil || !strings.Contains(err.Error(), "SSL_CERT_FILE") {
		t.Error(err)
	}
}

func TestBadReferences(t *testing.T) {
	for _, ref := range []string{"", "localhost:1/App", "localhost:1/app@sha256:12", "https://localhost/app", "ana:secret@localhost:1/app", "./app.tar", "/unum/app.tar"} {
		if _, err := New(ref, Options{}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", ref, err)
		}
	}
}
