package secret

import (
	"crypto/cipher"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/seal"
)

// record is the value of a secret's object.
type record struct {
	Sealed  []byte `cbor:"1,keyasint"`           // nonce, padded ciphertext and tag
	Changed int64  `cbor:"2,keyasint"`           // Unix seconds
	User    string `cbor:"3,keyasint,omitempty"` // the owner's name, because a UID can be reused
}

// records only reads. Changes go through owned.Store, which sets the owner.
var records = objects.Store[record]{Kind: state.SecretObject}

func (r *record) seal(c cipher.AEAD, value []byte) { r.Sealed = seal.Seal(c, value, r.User) }

func (r *record) open(c cipher.AEAD) ([]byte, error) {
	value, ok := seal.Open(c, r.Sealed, r.User)
	if !ok {
		return nil, errs.E(errs.Corrupt, "", "", "it cannot be decrypted").WithRemedy("unum secret set")
	}
	return value, nil
}
