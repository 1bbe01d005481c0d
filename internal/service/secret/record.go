package secret

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"slices"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/owned"
)

// record is the value of a secret's object.
type record struct {
	Sealed  []byte `cbor:"1,keyasint"`           // nonce, padded ciphertext and tag
	Changed int64  `cbor:"2,keyasint"`           // Unix seconds
	User    string `cbor:"3,keyasint,omitempty"` // the owner's name, because a UID can be reused
}

const (
	// padTo is the multiple of bytes to which a value is padded, which hides the length of a password.
	padTo = 256
	// padStart precedes the zeros of the padding.
	padStart = 0x80
)

// cipherFor returns a cipher whose key is for this owner and name only.
func cipherFor(master pki.Secret, owner uint32, name string) cipher.AEAD {
	key := master.Derive("secret", []byte(owned.Key(owner, name)))
	block, _ := aes.NewCipher(key[:])              // fails only for other key sizes
	aead, _ := cipher.NewGCMWithRandomNonce(block) // fails only for other ciphers
	return aead
}

func (r *record) seal(c cipher.AEAD, value []byte) {
	padded := slices.Concat(value, []byte{padStart}, make([]byte, padTo-1-len(value)%padTo))
	r.Sealed = c.Seal(nil, nil, padded, []byte(r.User))
}

func (r *record) open(c cipher.AEAD) ([]byte, error) {
	padded, err := c.Open(nil, nil, r.Sealed, []byte(r.User))
	end := bytes.LastIndexByte(padded, padStart)
	if err != nil || end < 0 {
		return nil, errs.E(errs.Corrupt, "", "", "it cannot be decrypted").WithRemedy("unum secret set")
	}
	return padded[:end], nil
}
