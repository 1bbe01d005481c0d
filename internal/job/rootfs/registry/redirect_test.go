package registry

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
)

func TestMayRedirect(t *testing.T) {
	for _, c := range []struct {
		registry, to string
		want         bool
	}{
		{"10.0.0.1", "192.168.1.5", true}, {"127.0.0.1 ::1", "10.0.0.2", true}, {"127.0.0.1", "127.0.0.2", true}, {"fd01::1", "fd01::2", true},
		{"203.0.113.1", "10.0.0.2", false}, {"10.0.0.1 203.0.113.1", "10.0.0.2", false}, {"", "10.0.0.2", false},
		{"10.0.0.1", "127.0.0.1", false}, {"10.0.0.1", "::ffff:127.0.0.1", false}, {"127.0.0.1", "0.0.0.0", false},
		{"127.0.0.1", "169.254.169.254", false}, {"10.0.0.1", "fd00:ec2::254", false},
	} {
		var registry []netip.Addr
		for a := range strings.FieldsSeq(c.registry) {
			registry = append(registry, netip.MustParseAddr(a))
		}
		if mayRedirect(registry, netip.MustParseAddr(c.to)) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestStorageByAddress(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if io.WriteString(w, "blob"); r.Host != l.Addr().String() || r.RequestURI != "/bucket/a%2Fb?signature=x" { // both are signed
			t.Errorf("a request for %s at %s", r.RequestURI, r.Host)
		}
	}))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/blobs/") {
			http.Redirect(w, r, "http://"+l.Addr().String()+"/bucket/a%2Fb?signature=x", http.StatusTemporaryRedirect)
		}
	}))
	defer s.Close()
	c, err := New(s.Listener.Addr().String()+"/app", Options{})
	if err != nil {
		t.Fatal(err)
	}
	blob, err := c.Blob(t.Context(), fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("blob"))))
	if err != nil {
		t.Fatal(err)
	}
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "blob" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}
