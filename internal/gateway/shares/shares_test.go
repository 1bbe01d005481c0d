package shares

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/share"
)

func TestParsePath(t *testing.T) {
	for path, want := range map[string]string{
		"/unum": "/", "/unum/": "/", "/unum//a/./b/": "/a/b", "/unum/@x": "/@x", "/unum/\xff\n": "/\xff\n",
		"": "not in the shared", "unum/a": "not in the shared", "/unum2/a": "not in the shared", "/unum/../etc": "not in the shared",
		"/unum/.snapshot/old": "snapshot cannot", "/unum/@": "status files", "/unum/a/../@/nodes": "status files",
	} {
		x, err := parseShare(&api.Share{Name: "docs", S3: true, Path: []byte(path)}, "/unum")
		if want[0] == '/' && (err != nil || x.Path != want) || want[0] != '/' && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %+v, %v; want %q", path, x, err, want)
		}
	}
}

func TestAllow(t *testing.T) {
	networks, err := parseNetworks([]string{"10.1.2.3/16", " 192.168.0.7", "fe80::/64", "::ffff:172.16.0.0/112"})
	if err != nil {
		t.Fatal(err)
	}
	s := share.Share{Allow: networks}
	for client, want := range map[string]bool{
		"10.1.200.1": true, "::ffff:10.1.0.1": true, "192.168.0.7": true, "fe80::1%eth0": true, "172.16.9.9": true,
		"10.2.0.1": false, "192.168.0.8": false, "::1": false,
	} {
		if s.Allows(netip.MustParseAddr(client)) != want {
			t.Errorf("%s: allowed is not %v", client, want)
		}
	}
	for _, text := range []string{"", "*", "nas.example.org", "10.0.0.0/33", "10.0.0", "10.0.0.0/255.0.0.0"} {
		if got, err := parseNetworks([]string{text}); err == nil {
			t.Errorf("%q: %v", text, got)
		}
	}
}

func TestUsersKeepTheirOtherIDs(t *testing.T) {
	p := indexPeople(&idmapfs.Roll{Table: idmap.Table{
		idmap.User:  {{Name: "ana", Number: 1001}, {Name: "eve", Number: 1003}, {Name: "ana", Number: 1002, Also: true}},
		idmap.Group: {{Name: "lab", Number: 50}, {Name: "lab", Number: 51, Also: true}},
	}})
	for _, c := range []struct{ got, want inproc.Who }{
		{p.complete(1002, 7, []uint32{50}), inproc.Who{UID: 1002, GID: 7, Groups: []uint32{50, 51}, Also: []uint32{1001}}},
		{p.complete(1003, 51, nil), inproc.Who{UID: 1003, GID: 51, Groups: []uint32{50}}},
		{p.complete(4711, 4711, nil), inproc.Who{UID: 4711, GID: 4711}},
	} {
		if !reflect.DeepEqual(c.got, c.want) {
			t.Errorf("got %+v, want %+v", c.got, c.want)
		}
	}
}

// Clients keep secrets and volumes keep domains, so a release must not change either.
func TestDerivedValuesAreStable(t *testing.T) {
	s := &Service{cfg: Config{Secret: pki.Secret{1}}}
	if got := s.secret(&state.AccessKey{ID: "UKAAAAAAAAAAAAAAAAAA", Salt: [16]byte{2}}); got != "bryw2zsaf4jmqy5bgni7j4w72moc3gpjiu2epyos" {
		t.Errorf("secret %s", got)
	}
	if a, b := domain(1, floating), domain(2, floating); a != 0x31073a47837e9e05 || a != b || domain(1, own) == domain(2, own) {
		t.Errorf("domains %#x and %#x", a, b)
	}
}

func TestApplySettings(t *testing.T) {
	x := state.Share{Name: "docs", NFS: true, S3: true, AnyPort: true, ReadOnly: true, Allow: []string{"10.0.0.0/8"}}
	want := state.Share{Name: "docs", S3: true, ReadOnly: true, Allow: x.Allow, CORS: []string{"https://app.example.org", "http://[::1]:8080", "*"}}
	req := &api.Share{Public: true, Cors: []string{"HTTPS://App.example.org:443/", "http://[::1]:8080", "*"}}
	if err := applySettings(&x, req, []string{"cors", "nfs"}); err != nil || !reflect.DeepEqual(x, want) {
		t.Errorf("got %+v, %v; want %+v", x, err, want)
	}
	for _, field := range []string{"path", "s3", "any_port"} {
		if applySettings(new(x), &api.Share{AnyPort: true}, []string{field}) == nil {
			t.Errorf("%s was accepted", field)
		}
	}
	for _, origin := range []string{"", "null", "example.org", "https://*.example.org", "https://example.org/app", "https://a@example.org"} {
		if applySettings(new(x), &api.Share{Cors: []string{origin}}, []string{"cors"}) == nil {
			t.Errorf("the origin %q was accepted", origin)
		}
	}
}
