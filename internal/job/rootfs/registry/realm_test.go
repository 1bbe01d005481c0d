package registry

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

// A token service may be on another port of the registry's private address, but not at another private address.
func TestTokenServiceByAddress(t *testing.T) {
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	for address, accepted := range map[string]bool{"127.0.0.1": true, "127.0.0.11": false} {
		l, err := net.Listen("tcp", address+":0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if io.WriteString(w, `{"token": "t"}`); !accepted || r.Host != l.Addr().String() {
				t.Errorf("%s got a request for %s", l.Addr(), r.Host)
			}
		}))
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "Bearer t" {
				w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+l.Addr().String()+`/token"`)
				w.WriteHeader(http.StatusUnauthorized)
			}
		}))
		defer s.Close()
		if err := Login(t.Context(), s.Listener.Addr().String(), "ana", "secret", Options{}); (err == nil) != accepted {
			t.Errorf("%s: %v", address, err)
		}
	}
}
