package certs

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const shop, day = "shop.example.org", 24 * time.Hour

var today = time.Unix(1_900_000_000, 0)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// pair returns a certificate for 90 days, of which some are left today, and its key.
func pair(left time.Duration, names ...string) (chain, key []byte) {
	k, c := must(newKey()), &x509.Certificate{DNSNames: names, NotBefore: today.Add((left - 90) * day), NotAfter: today.Add(left * day)}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: must(x509.CreateCertificate(rand.Reader, c, c, k.Public(), k))}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(k))})
}

func stored(left time.Duration, name string) *Record {
	return &Record{cert: new(must(tls.X509KeyPair(pair(left, name))))}
}

func TestChoiceAndRenewal(t *testing.T) {
	account, failing := &Record{mod: 7}, stored(20, shop)
	failing.Order = Order{Account: 7, Retry: today.Unix() + 60, Problem: "down"}
	for name, c := range map[string]struct {
		account, issued, imported *Record
		want                      string // source, whether an order is due, problem
	}{
		"no server":           {nil, nil, nil, "cluster false "},
		"first":               {account, nil, nil, "cluster true "},
		"other patterns":      {&Record{mod: 7, Patterns: []string{"*.net"}}, nil, nil, "cluster false "},
		"fresh":               {account, stored(31, shop), nil, "acme false "},
		"last third":          {account, stored(29, shop), nil, "acme true "},
		"other server":        {&Record{mod: 7, Directory: "b"}, stored(80, shop), nil, "acme true "},
		"server down":         {account, failing, nil, "acme false the certificate could not be renewed, and expires"},
		"new settings":        {&Record{mod: 8}, failing, nil, "acme true the certificate could not be renewed, and expires"},
		"wrong clock":         {account, &Record{Order: Order{Account: 7, Retry: 2 * today.Unix()}}, nil, "cluster true "},
		"expired":             {account, stored(-1, shop), nil, "acme true the certificate expired"},
		"turned off":          {nil, stored(5, shop), nil, "acme false the certificate expires"},
		"turned off long ago": {nil, stored(-1, shop), nil, "cluster false "},
		"imported":            {account, stored(80, shop), stored(20, "*.example.org"), "imported false "},
		"not covered":         {nil, nil, stored(20, "example.org"), "cluster false "},
		"import ends":         {nil, nil, stored(5, shop), "imported false the certificate expires"},
		"ACME prepares":       {account, nil, stored(5, shop), "imported true "},
		"ACME takes over":     {account, stored(90, shop), stored(5, shop), "acme false "},
	} {
		s := &snapshot{account: c.account, records: map[string]*Record{shop: c.issued}, hosts: map[string]*servicestate.Service{shop: {}, "nas.lan": {}}}
		if c.imported != nil {
			s.imported = []*Record{c.imported}
		}
		_, source := s.choose(shop, today)
		problem, _ := s.problem(shop, today)
		if got, _, _ := strings.Cut(fmt.Sprint(source, " ", s.due(shop, today), " ", problem), " on "); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		if s.managed("nas.lan", today) || s.managed("unused.example.org", today) {
			t.Errorf("%s: a private or unused name is ordered", name)
		}
	}
}

func TestBackoff(t *testing.T) {
	r, down := stored(20, shop), errors.New("down")
	limited := &acme.Error{ProblemType: "urn:ietf:params:acme:error:rateLimited", Header: http.Header{"Retry-After": {"3600"}}}
	var minutes []int64
	for _, failure := range []error{down, limited, down, nil /* already due again */, down, down, down} {
		r.Order.Attempts++
		r.conclude(failure, today)
		minutes = append(minutes, (r.Order.Retry-today.Unix())/60)
	}
	r.cert = stored(90, shop).cert
	if r.conclude(nil, today); !slices.Equal(minutes, []int64{1, 60, 16, 64, 256, 360, 360}) || r.Order != (Order{}) {
		t.Errorf("pauses of %v minutes, and finally %+v", minutes, r.Order)
	}
}

func TestImportedFiles(t *testing.T) {
	chain, key := pair(30, shop)
	other, otherKey := pair(30, shop)
	windows := slices.Concat([]byte("\ufeff"), bytes.ReplaceAll(slices.Concat(key, chain, other), []byte("\n"), []byte("\r\n")))
	if c, err := parsePair(windows, windows, today); err != nil || len(c.Certificate) != 2 {
		t.Errorf("one file from Windows: %v", err)
	}
	two := func(a, b []byte) [2][]byte { return [2][]byte{a, b} }
	for want, files := range map[string][2][]byte{
		"does not match": {chain, otherKey}, "switched": {key, chain}, "certificate first": {slices.Concat(other, chain), key}, "want PEM": {{0x30, 0x82, 0}, key},
		"cut off": {slices.Concat(chain, other[:100]), key}, "passphrase": {chain, []byte("-----BEGIN ENCRYPTED PRIVATE KEY-----")},
		"expired": two(pair(-1, shop)), "not valid before": two(pair(91, shop)), "no host name": two(pair(30)), "exceeds": {make([]byte, maxPEM+1), key},
	} {
		if _, err := parsePair(files[0], files[1], today); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func FuzzParsePair(f *testing.F) {
	chain, key := pair(30, shop)
	f.Add(chain, key)
	f.Fuzz(func(_ *testing.T, chain, key []byte) { parsePair(chain, key, today) })
}

func TestKeyOpensOnlyWhereItWasStored(t *testing.T) {
	key, r := must(newKey()), Record{name: shop}
	must(0, r.setKey(pki.Secret{1}, key))
	o := r.object()
	if bytes.Contains(o.Value, must(key.Bytes())) || !key.Equal(must(decode(pki.Secret{1}, o)).key) {
		t.Error("the key is stored in clear, or lost")
	}
	_, otherCluster := decode(pki.Secret{2}, o)
	o.Name = "other.example.org"
	if _, otherName := decode(pki.Secret{1}, o); otherCluster == nil || otherName == nil {
		t.Errorf("in another cluster: %v; under another name: %v", otherCluster, otherName)
	}
}

func TestStoredForm(t *testing.T) {
	got := hex.EncodeToString(wire.MustMarshal([]any{Grant{UID: 1, User: "a"}, Record{Sealed: []byte{1}, Chain: [][]byte{{2}}, Directory: "d",
		Order: Order{1, 2, 3, true, "p"}, Email: "e", Patterns: []string{"f"}, Roots: []byte{3}}}))
	if want := "82" + "a20101026161" + "a70141010281410203616404a501010202030304f505617005616506816166074103"; got != want {
		t.Errorf("got %s", got)
	}
}

func TestReservedNames(t *testing.T) {
	const ana, ben = 1001, 1002
	s := new(Service)
	s.current.Store(&snapshot{grants: grants{"*.example.org": {Value: Grant{UID: ana}}, shop: {Value: Grant{UID: ben}}}})
	for host, want := range map[string][3]bool{"blog.example.org": {false, false, true}, shop: {false, true, false}, "example.net": {}, "": {}} {
		if got := [3]bool{s.Reserved(host, 0), s.Reserved(host, ana), s.Reserved(host, ben)}; got != want {
			t.Errorf("%q is withheld from root, ana and ben: %v", host, got)
		}
	}
}
