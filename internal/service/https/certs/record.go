package certs

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/seal"
)

// The names of objects. That of a certificate from ACME is its host's.
const (
	accountName    = "acme/account"
	importedPrefix = "imported/"
)

// Record is the value of a state.CertificateObject.
type Record struct {
	Sealed    []byte   `cbor:"1,keyasint,omitempty"` // the private key in PKCS #8
	Chain     [][]byte `cbor:"2,keyasint,omitempty"` // DER
	Directory string   `cbor:"3,keyasint,omitempty"` // of the ACME server that has the account, or issued Chain
	Order     Order    `cbor:"4,keyasint,omitzero"`

	// Only the account has these; see api.ACMESettings.
	Email    string   `cbor:"5,keyasint,omitempty"`
	Patterns []string `cbor:"6,keyasint,omitempty"`
	Roots    []byte   `cbor:"7,keyasint,omitempty"`

	name string
	mod  uint64
	key  crypto.Signer
	cert *tls.Certificate // nil without a chain
}

// Order is the state of an order that has not succeeded yet.
type Order struct {
	Account  uint64 `cbor:"1,keyasint"` // its revision; new settings end the pause
	Attempts uint32 `cbor:"2,keyasint,omitempty"`
	Retry    int64  `cbor:"3,keyasint"` // Unix seconds
	Running  bool   `cbor:"4,keyasint,omitempty"`
	Problem  string `cbor:"5,keyasint,omitempty"`
}

var errSealed = errs.E(errs.Corrupt, "", "", "its private key cannot be decrypted")

// decode returns a record also with an error, so that a damaged one can be replaced or removed.
func decode(master pki.Secret, o state.Object) (*Record, error) {
	r := &Record{name: o.Name, mod: o.Mod}
	if err := wire.Unmarshal(o.Value, r); err != nil || r.Sealed == nil {
		return r, err
	}
	der, ok := seal.Decrypt(master, o.Name, r.Sealed)
	if !ok {
		return r, errSealed
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if r.key, _ = key.(crypto.Signer); err != nil || len(r.Chain) == 0 {
		return r, err
	}
	leaf, err := x509.ParseCertificate(r.Chain[0])
	if err == nil {
		r.cert = &tls.Certificate{Certificate: r.Chain, PrivateKey: key, Leaf: leaf}
	}
	return r, err
}

func (r *Record) setKey(master pki.Secret, key crypto.PrivateKey) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	r.Sealed = seal.Encrypt(master, r.name, der)
	return err
}

func (r *Record) object() state.Object {
	return state.Object{Kind: state.CertificateObject, Name: r.name, Mod: r.mod, Value: wire.MustMarshal(r)}
}

// Unseal returns the value of a certificate's object with the plain key in place of the ciphertext, for a backup.
func Unseal(master pki.Secret, o state.Object) ([]byte, error) {
	r, err := decode(master, o)
	r.Sealed, _ = seal.Decrypt(master, o.Name, r.Sealed)
	r.Order = Order{}
	return wire.MustMarshal(r), err
}

// Seal reverses Unseal.
func Seal(master pki.Secret, o state.Object) ([]byte, error) {
	var r Record
	err := wire.Unmarshal(o.Value, &r)
	if r.Sealed != nil {
		r.Sealed = seal.Encrypt(master, o.Name, r.Sealed)
	}
	return wire.MustMarshal(r), err
}
