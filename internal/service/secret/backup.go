package secret

import (
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/member/seal"
)

// Unseal returns the value of a secret's object with the plain text in place of the ciphertext, for a backup.
func Unseal(master pki.Secret, o state.Object) (_ []byte, err error) {
	var r record
	if err = wire.Unmarshal(o.Value, &r); err == nil {
		r.Sealed, err = r.open(seal.CipherFor(master, o.Owner, owned.Name(o)))
	}
	return wire.MustMarshal(r), err
}

// Seal reverses Unseal.
func Seal(master pki.Secret, o state.Object) ([]byte, error) {
	var r record
	if err := wire.Unmarshal(o.Value, &r); err != nil {
		return nil, err
	}
	r.seal(seal.CipherFor(master, o.Owner, owned.Name(o)), r.Sealed)
	return wire.MustMarshal(r), nil
}
