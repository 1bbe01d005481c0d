package kerberos

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/asnAppTag"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/unum-os/unum/internal/base/errs"
)

func newService(t testing.TB, password string) *Service {
	keys := keytab.New()
	keys.AddEntry("unum/c", "LAB", password, time.Now(), 1, strong[1])
	b, _ := keys.Marshal()
	s, err := ParseKeytab(b)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// issue does the work of a KDC and a client. The authenticator always claims the service's realm.
func issue(t testing.TB, s *Service, user, realm string, ends time.Time, challenge string, pacs ...[]byte) []byte {
	name, began := types.NewPrincipalName(1, user), time.Now().Add(-2*time.Hour).UTC()
	ticket, key, err := messages.NewTicket(name, realm, types.NewPrincipalName(1, s.Name), s.Realm, types.NewKrbFlags(), s.keys, strong[1], 1, began, began, ends, ends)
	if err = errors.Join(err, ticket.Decrypt(keyOf(s))); err != nil {
		t.Fatal(err)
	}
	part := ticket.DecryptedEncPart
	part.AuthorizationData, ticket.DecryptedEncPart = authorizationData(pacs), messages.EncTicketPart{}
	plain := asn1tools.AddASNAppTag(must(asn1.Marshal(part)), asnAppTag.EncTicketPart)
	ticket.EncPart = must(crypto.GetEncryptedData(plain, keyOf(s), keyusage.KDC_REP_TICKET, 1))
	return must(present(ticket, key, name, []byte(challenge)))
}

func TestVerify(t *testing.T) {
	s, later := newService(t, "right"), time.Now().Add(time.Hour).Truncate(time.Second).UTC()
	if user, ends, err := s.Verify(issue(t, s, "ana", "LAB", later, "n4", signedPAC(keyOf(s), nil)), []byte("n4")); user != "ana" || !ends.Equal(later) {
		t.Fatal(user, ends, err)
	}
	for words, request := range map[string][]byte{
		"ana@OTHER":       issue(t, s, "ana", "OTHER", later, "n4"),
		"ana/admin":       issue(t, s, "ana/admin", "LAB", later, "n4"),
		"another machine": issue(t, s, "ana", "LAB", later, "n5"),
		"expired":         issue(t, s, "ana", "LAB", later.Add(-2*time.Hour), "n4"),
		"not valid for":   issue(t, newService(t, "wrong"), "ana", "LAB", later, "n4"),
	} {
		if _, _, err := s.Verify(request, []byte("n4")); !errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), words) {
			t.Errorf("%v, want %q", err, words)
		}
	}
}

func FuzzVerify(f *testing.F) {
	s := newService(f, "right")
	keys, _ := s.keys.Marshal()
	f.Add(keys)
	f.Add(issue(f, s, "ana", "LAB", time.Now().Add(time.Hour).UTC(), "n5"))
	f.Fuzz(func(t *testing.T, data []byte) {
		ParseKeytab(data)
		if _, _, err := s.Verify(data, []byte("n4")); !errs.Has(err, errs.Unauthorized) {
			t.Fatal(err)
		}
	})
}

func FuzzListedKDCs(f *testing.F) {
	f.Add("LAB = {\r\n auth_to_local_names = {\r\n kdc = ana\r\n }\r\n}}\n}")
	f.Fuzz(func(t *testing.T, rest string) {
		main, dir := t.TempDir()+"/krb5.conf", t.TempDir()
		os.WriteFile(dir+"/sssd", []byte("[realms]\nOTHER = {\n kdc = x\n}\nLAB={\n# old = {\n kdc=a\n}"), 0o600)
		os.WriteFile(main, []byte("includedir "+dir+"\nLAB = {\n names = {\n kdc = x\n }\n kdc = b:89\r\n}\n"+strings.ReplaceAll(rest, "include", "x")), 0o600)
		if got := listedKDCs("LAB", []string{"missing", main}, 0); len(got) < 2 || got[0] != "a:88" || got[1] != "b:89" {
			t.Fatal(got)
		}
	})
}
