package secret

import (
	"bytes"
	"crypto/cipher"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/member/seal"
)

// The padding is part of the stored format.
const padTo, padStart = 256, 0x80

var anas = seal.CipherFor(pki.Secret{1}, 1000, "db")

func TestGoldenRecordIsBound(t *testing.T) {
	var r record
	if b, err := os.ReadFile("testdata/secret.cbor"); err != nil || wire.Unmarshal(b, &r) != nil {
		t.Fatal("cannot read the record:", err)
	}
	if value, err := r.open(anas); string(value) != "hunter2" || r.Changed != 7 {
		t.Fatalf("%q, %v", value, err)
	}
	for what, c := range map[string]cipher.AEAD{"cluster": seal.CipherFor(pki.Secret{2}, 1000, "db"), "owner": seal.CipherFor(pki.Secret{1}, 1001, "db"), "name": seal.CipherFor(pki.Secret{1}, 1000, "dc")} {
		if _, err := r.open(c); err == nil {
			t.Errorf("it opens for another %s", what)
		}
	}
	r.User = "ben"
	if _, err := r.open(anas); err == nil {
		t.Error("it opens for another user name")
	}
}

func FuzzRecord(f *testing.F) {
	for _, b := range [][]byte{{padStart, 0}, make([]byte, padTo-1), make([]byte, padTo), wire.MustMarshal(record{Sealed: []byte{1}})} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var r record
		if wire.Unmarshal(b, &r) == nil {
			if _, err := r.open(anas); err == nil {
				t.Error("arbitrary bytes open")
			}
		}
		r.seal(anas, b)
		if got, err := r.open(anas); err != nil || !bytes.Equal(got, b) || len(r.Sealed)%padTo != anas.Overhead() {
			t.Errorf("%d sealed bytes open as %q, %v", len(r.Sealed), got, err)
		}
	})
}
