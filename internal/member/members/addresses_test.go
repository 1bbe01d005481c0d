package members

import (
	"net"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/member/datadir"
)

// elsewhere is an address that no machine has (RFC 5737).
const elsewhere = "203.0.113.9:7400"

// TestRelocated: a node that finds out where it is goes by the way to the others, and
// stays where it is while there is no better place.
func TestRelocated(t *testing.T) {
	here, err := Complete("", "")
	if err != nil {
		t.Fatal(err)
	}
	host, _, _ := net.SplitHostPort(here)
	if !isLocal(here) {
		host = "203.0.113.9" // a machine without a network: nothing is better
	}
	for _, c := range []struct {
		addr   string
		others []string
		want   string
	}{
		{here, nil, here},
		{here, []string{"127.0.0.1:7400", "name:7400"}, here},
		{elsewhere, nil, net.JoinHostPort(host, "7400")},
		{"203.0.113.9:7555", []string{here}, net.JoinHostPort(host, "7555")},
	} {
		if got := relocated(c.addr, c.others); got != c.want {
			t.Errorf("from %s, with %v: %s, want %s", c.addr, c.others, got, c.want)
		}
	}
}

// TestAddressGivenOrFound: what a person gave stays.
func TestAddressGivenOrFound(t *testing.T) {
	here, err := Complete("", "")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		what  string
		file  datadir.Info
		given string
		found bool
		addr  string
	}{
		{"it was given", datadir.Info{Version: 5, Addr: elsewhere}, "", false, elsewhere},
		{"it is given now", datadir.Info{Version: 5, Addr: here, AddrFound: true}, elsewhere, false, elsewhere},
		{"it is to be found again", datadir.Info{Version: 5, Addr: here}, AddrAuto, true, here},
	} {
		if err := Configure(&c.file, c.given, "alpha"); err != nil {
			t.Fatal(err)
		}
		if c.file.AddrFound != c.found || c.file.Addr != c.addr {
			t.Errorf("%s: %s, found %v", c.what, c.file.Addr, c.file.AddrFound)
		}
		if !slices.Equal(c.file.Seeds, []string{"alpha:7400"}) {
			t.Errorf("%s: its doors are %q", c.what, c.file.Seeds)
		}
	}
}
