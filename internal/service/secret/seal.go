package secret

import "github.com/unum-os/unum/internal/auth/pki"

// Encrypt protects a value of the cluster itself like a secret. No user's secret has the same key, because none has a
// slash in its name.
func Encrypt(master pki.Secret, name string, value []byte) []byte {
	var r record
	r.seal(cipherFor(master, 0, "cluster/"+name), value)
	return r.Sealed
}

// Decrypt reverses Encrypt.
func Decrypt(master pki.Secret, name string, sealed []byte) (value []byte, ok bool) {
	value, err := (&record{Sealed: sealed}).open(cipherFor(master, 0, "cluster/"+name))
	return value, err == nil
}
