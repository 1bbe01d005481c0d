package shares

import (
	"crypto/rand"
	"crypto/subtle"
	"slices"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/cluster/state"
)

// RawSecret returns the bytes from which a key's secret is taken.
func RawSecret(master pki.Secret, k *state.AccessKey) [32]byte {
	raw := master.Derive("access key", slices.Concat(k.Salt[:], []byte(k.ID)))
	if k.Mask != nil {
		subtle.XORBytes(raw[:], raw[:], k.Mask[:])
	}
	return raw
}

// SetSecret changes a restored key so that RawSecret returns raw. The new salt makes the derived bytes a one-time pad.
func SetSecret(master pki.Secret, k *state.AccessKey, raw [32]byte) {
	rand.Read(k.Salt[:])
	k.Mask = &raw
	k.Mask = new(RawSecret(master, k))
}
