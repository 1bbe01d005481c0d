// Package seal encrypts values that the cluster state stores: users' secrets, and the cluster's own keys and tokens.
package seal

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"slices"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/member/owned"
)

const (
	// padTo is the multiple of bytes to which a value is padded, which hides the length of a password.
	padTo = 256
	// padStart precedes the zeros of the padding.
	padStart = 0x80
)

// CipherFor returns a cipher whose key is for this owner and name only.
func CipherFor(master pki.Secret, owner uint32, name string) cipher.AEAD {
	key := master.Derive("secret", []byte(owned.Key(owner, name)))
	block, _ := aes.NewCipher(key[:])              // fails only for other key sizes
	aead, _ := cipher.NewGCMWithRandomNonce(block) // fails only for other ciphers
	return aead
}

// Seal pads and encrypts a value. The result opens only with the same user name.
func Seal(c cipher.AEAD, value []byte, user string) []byte {
	padded := slices.Concat(value, []byte{padStart}, make([]byte, padTo-1-len(value)%padTo))
	return c.Seal(nil, nil, padded, []byte(user))
}

// Open reverses Seal.
func Open(c cipher.AEAD, sealed []byte, user string) (value []byte, ok bool) {
	padded, err := c.Open(nil, nil, sealed, []byte(user))
	end := bytes.LastIndexByte(padded, padStart)
	if err != nil || end < 0 {
		return nil, false
	}
	return padded[:end], true
}

// Encrypt protects a value of the cluster itself like a secret. No user's secret has the same key, because none has a
// slash in its name.
func Encrypt(master pki.Secret, name string, value []byte) []byte {
	return Seal(CipherFor(master, 0, "cluster/"+name), value, "")
}

// Decrypt reverses Encrypt.
func Decrypt(master pki.Secret, name string, sealed []byte) (value []byte, ok bool) {
	return Open(CipherFor(master, 0, "cluster/"+name), sealed, "")
}
