package repo

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxRecipients bounds the public keys of a backup, each of which adds to every part's header.
const maxRecipients = 32

// Recipients are the public keys for which a backup is encrypted. The zero value encrypts nothing.
type Recipients struct {
	keys []age.Recipient
	hash string // stored in place of the keys, which would let the destination's owner forge a backup
}

// ParseRecipients reads age public keys. Errors do not repeat them, because one may be a private key.
func ParseRecipients(keys []string) (r Recipients, err error) {
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	if len(keys) == 0 {
		return r, nil
	}
	if len(keys) > maxRecipients {
		return r, errs.E(errs.Invalid, "", "", "a backup can have at most %d recipients", maxRecipients)
	}
	for _, key := range keys {
		//lint:ignore SA1019 Debian 12's age-keygen makes only X25519 keys. Post-quantum keys are accepted too.
		one, err := age.ParseRecipients(strings.NewReader(key))
		if err != nil || strings.Contains(key, "\n") {
			return r, errs.E(errs.Invalid, "", "", "a recipient must be an age public key, which begins with age1").WithRemedy("age-keygen -y KEYFILE prints it")
		}
		r.keys = append(r.keys, one...)
	}
	r.hash = checksum([]byte(strings.Join(keys, "\n")))
	_, err = r.encrypt(nil) // age refuses some combinations
	return r, err
}

func (r Recipients) encrypt(plain []byte) ([]byte, error) {
	if r.hash == "" {
		return plain, nil
	}
	out := bytes.NewBuffer(make([]byte, 0, len(plain)+len(plain)/256))
	w, err := age.Encrypt(out, r.keys...)
	if err != nil {
		return nil, errs.E(errs.Invalid, "encrypt", "", "%w", err)
	}
	_, err = w.Write(plain)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

var errWrongKey = errs.E(errs.Unauthorized, "", "", "wrong key: the backup was encrypted for another recipient").
	WithRemedy("give --identity the private key that belongs to the backup's --recipient")

// Identities are private keys. None are needed for a backup that is not encrypted.
type Identities []age.Identity

// ParseIdentities reads a file that age-keygen wrote, or several concatenated.
func ParseIdentities(text string) (Identities, error) {
	keys, err := age.ParseIdentities(strings.NewReader(text))
	if err != nil { // which may quote a key
		return nil, errs.E(errs.Invalid, "", "", "it is not an age identity file, whose keys begin with AGE-SECRET-KEY-")
	}
	return keys, nil
}

func (keys Identities) decrypt(name string, stored []byte) ([]byte, error) {
	if len(keys) == 0 {
		return stored, nil
	}
	r, err := age.Decrypt(bytes.NewReader(stored), keys...)
	if errors.As(err, new(*age.NoIdentityMatchError)) {
		return nil, errWrongKey
	}
	plain := bytes.NewBuffer(make([]byte, 0, len(stored)+bytes.MinRead))
	if err == nil {
		_, err = io.Copy(plain, r)
	}
	if err != nil {
		return nil, errDamaged(name, "it cannot be decrypted")
	}
	return plain.Bytes(), nil
}
