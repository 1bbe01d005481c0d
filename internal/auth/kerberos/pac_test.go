package kerberos

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/adtype"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/test/testdata"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/unum-os/unum/internal/base/errs"
)

const normalAccount = 0x10

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func keyOf(s *Service) types.EncryptionKey { return s.keys.Entries[0].Key }

func logonInfo(name string, control uint32) []byte {
	le, units := binary.LittleEndian, utf16.Encode([]rune(name))
	info := make([]byte, nameOffset)
	copy(info, "\x01\x10")
	le.PutUint16(info[nameSizeOffset:], uint16(2*len(units)))
	le.PutUint32(info[accountControlOffset:], control)
	le.PutUint32(info[nameOffset-4:], uint32(len(units)))
	return must(binary.Append(info, le, units))
}

// signedPAC returns a PAC of a read-only domain controller. With nil for info, it has no logon information, like one of MIT Kerberos.
func signedPAC(key types.EncryptionKey, info []byte) []byte {
	const signatureSize = signatureOffset + 24 + 2
	le := binary.LittleEndian
	entries := [][2]int{{serverSignatureBuffer, signatureSize}, {kdcSignatureBuffer, signatureSize}}
	if info != nil {
		entries = append(entries, [2]int{logonInfoBuffer, len(info)})
	}
	pac, first := le.AppendUint64(nil, uint64(len(entries))), pacHeaderSize+len(entries)*pacEntrySize
	for i, e := range entries {
		pac = le.AppendUint64(le.AppendUint32(le.AppendUint32(pac, uint32(e[0])), uint32(e[1])), uint64(first+i*signatureSize))
	}
	pac = append(append(pac, make([]byte, 2*signatureSize)...), info...)
	copy(pac[first+signatureOffset:], must(must(crypto.GetEtype(key.KeyType)).GetChecksumHash(key.KeyValue, pac, keyusage.KERB_NON_KERB_CKSUM_SALT)))
	copy(pac[first+signatureSize+signatureOffset:], bytes.Repeat([]byte{7}, signatureSize-signatureOffset))
	return pac
}

func authorizationData(pacs [][]byte) (data types.AuthorizationData) {
	for _, pac := range pacs {
		inner := types.AuthorizationData{{ADType: adtype.ADWin2KPAC, ADData: pac}}
		data = append(data, types.AuthorizationDataEntry{ADType: adtype.ADIfRelevant, ADData: must(asn1.Marshal(inner))})
	}
	return data
}

// TestOnlyTheNamedPersonLogsIn presents tickets in the name of kim, whose PACs describe various accounts.
func TestOnlyTheNamedPersonLogsIn(t *testing.T) {
	s, later := newService(t, "right"), time.Now().Add(time.Hour).UTC()
	account := func(name string, control uint32) []byte { return signedPAC(keyOf(s), logonInfo(name, control)) }
	forged := signedPAC(keyOf(newService(t, "wrong")), logonInfo("kim", normalAccount))
	for _, c := range []struct {
		name    string
		pacs    [][]byte
		refusal string
	}{
		{"person", [][]byte{account("kim", normalAccount)}, ""},
		{"capitals", [][]byte{account("Kim", normalAccount)}, ""},
		{"MIT Kerberos", [][]byte{signedPAC(keyOf(s), nil)}, ""},
		{"computer", [][]byte{account("KIM$", 0x80)}, "machine account KIM$"},
		{"renamed computer", [][]byte{account("kim", 0x80)}, "machine account"},
		{"trusted domain", [][]byte{account("kim", 0x40)}, "machine account"},
		{"domain controller", [][]byte{account("kim", 0x100)}, "machine account"},
		{"person with a dollar", [][]byte{account("kim$", normalAccount)}, "account kim$"},
		{"another person's principal name", [][]byte{account("ana", normalAccount)}, "account ana"},
		{"Kelvin sign", [][]byte{account("\u212aim", normalAccount)}, "belongs to the account"},
		{"forged", [][]byte{forged}, "not signed"},
		{"second PAC", [][]byte{account("kim", normalAccount), account("KIM$", 0x80)}, "machine account"},
		{"truncated", [][]byte{account("kim", normalAccount)[:100]}, "malformed"},
		{"empty logon information", [][]byte{signedPAC(keyOf(s), []byte{})}, "malformed"},
	} {
		for _, s.AcceptWithoutPAC = range []bool{false, true} {
			user, _, err := s.Verify(issue(t, s, "kim", "LAB", later, "n4", c.pacs...), []byte("n4"))
			if c.refusal == "" && user != "kim" || c.refusal != "" && (!errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), c.refusal)) {
				t.Errorf("%s: user %q, %v; want the refusal %q", c.name, user, err, c.refusal)
			}
		}
	}
}

// A client of Active Directory can ask for tickets without a PAC.
func TestTicketWithoutPAC(t *testing.T) {
	s := newService(t, "right")
	request := issue(t, s, "kim", "LAB", time.Now().Add(time.Hour).UTC(), "n4")
	if _, _, err := s.Verify(request, []byte("n4")); !errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), "no PAC") {
		t.Errorf("by default: %v", err)
	}
	s.AcceptWithoutPAC = true
	if user, _, err := s.Verify(request, []byte("n4")); user != "kim" {
		t.Errorf("when accepted: %q, %v", user, err)
	}
}

// TestPACsOfWindows uses the library's recordings of Windows domain controllers.
func TestPACsOfWindows(t *testing.T) {
	for want, recorded := range map[string]string{"lzhu": testdata.MarshaledPAC_Kerb_Validation_Info_MS, "testuser1": testdata.MarshaledPAC_Kerb_Validation_Info_Trust} {
		if name, control, err := parseLogonInfo(must(hex.DecodeString(recorded))); name != want || control&(normalAccount|machineAccount) != normalAccount {
			t.Errorf("account %q with control bits %#x, %v; want the person %s", name, control, err, want)
		}
	}
	keys := keytab.New()
	if err := keys.Unmarshal(must(hex.DecodeString(testdata.KEYTAB_SYSHTTP_TEST_GOKRB5))); err != nil {
		t.Fatal(err)
	}
	key, _, err := keys.GetEncryptionKey(types.NewPrincipalName(1, "sysHTTP"), "TEST.GOKRB5", 2, etypeID.AES256_CTS_HMAC_SHA1_96)
	if err != nil {
		t.Fatal(err)
	}
	pac := must(hex.DecodeString(testdata.MarshaledPAC_AD_WIN2K_PAC))
	if err := checkPAC(pac, key, "testuser1"); err != nil {
		t.Error(err)
	}
	if pac[200]++; checkPAC(pac, key, "testuser1") == nil {
		t.Error("a changed PAC is accepted")
	}
}

func FuzzPAC(f *testing.F) {
	key := keyOf(newService(f, "right"))
	f.Add(must(hex.DecodeString(testdata.MarshaledPAC_AD_WIN2K_PAC)))
	f.Add(signedPAC(key, logonInfo("KIM$", 0x80)))
	f.Add(logonInfo("kim", normalAccount))
	f.Fuzz(func(t *testing.T, data []byte) {
		parseLogonInfo(data)
		if checkPAC(data, key, "kim") == nil {
			t.Fatal("a PAC that nobody has signed for kim is accepted")
		}
	})
}
