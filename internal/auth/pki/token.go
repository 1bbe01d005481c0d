package pki

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// A token is printed as
//
//	unum1-<84 characters>
//
// The digit is the version. The bytes are the secret (16) and the SHA-256 of the
// authority's certificate (32); EncodeLine says how they are written.
const (
	tokenPrefix = "unum1-"
	tokenBytes  = 16 + 32 // bytes of a join token: its secret, and the authority's fingerprint
)

// Token invites a machine into a cluster.
type Token struct {
	Secret [16]byte // 128 random bits; said only to a server with Authority's chain
	// Authority is the fingerprint of the cluster's authority (Trust.Fingerprint).
	Authority [32]byte
	// Voucher, unless zero, is the public key that must vouch for the server. It follows the other bytes.
	Voucher [32]byte
}

// NewToken makes a token for the cluster of the authority with the fingerprint.
func NewToken(authority [32]byte) (Token, error) {
	t := Token{Authority: authority}
	if _, err := rand.Read(t.Secret[:]); err != nil {
		return Token{}, errs.Wrap(err, "create token", "")
	}
	return t, nil
}

// String returns the line that people copy. It contains the secret.
func (t Token) String() string {
	b := slices.Concat(t.Secret[:], t.Authority[:])
	if t.Voucher != [32]byte{} {
		b = append(b, t.Voucher[:]...)
	}
	return EncodeLine(tokenPrefix, b)
}

// GoString and LogValue keep the secret out of logs.
func (t Token) GoString() string {
	id := t.ID()
	return "pki.Token(id " + hex.EncodeToString(id[:4]) + ")"
}

// LogValue keeps the secret out of logs.
func (t Token) LogValue() slog.Value { return slog.StringValue(t.GoString()) }

// ParseToken reads what String printed, as DecodeLine does. Errors are of class
// Invalid.
func ParseToken(s string) (Token, error) {
	size, voucher := tokenBytes, len(Token{}.Voucher)
	if len(s) <= maxLine && len(trimLine(s)) > len(tokenPrefix)+crockford.EncodedLen(size+lineSum+voucher/2) { // the nearer length
		size += voucher
	}
	b, err := DecodeLine(tokenPrefix, s, size)
	if err == nil {
		t := Token{Secret: [16]byte(b), Authority: [32]byte(b[16:])}
		copy(t.Voucher[:], b[tokenBytes:])
		return t, nil
	}
	e := &errs.Error{Op: "read token", Class: errs.Invalid, Err: err, Remedy: "copy the whole line"}
	if len(s) > maxLine {
		return Token{}, e
	}
	if s = trimLine(s); !strings.HasPrefix(s, tokenPrefix) {
		e.Err, e.Remedy = fmt.Errorf("a token begins with %s", tokenPrefix), "unum token on a machine of the cluster"
		if v, _, ok := strings.Cut(s, "-"); ok && strings.HasPrefix(v, "unum") && strings.Trim(v[4:], "0123456789") == "" && len(v) > 4 {
			e.Err, e.Remedy = fmt.Errorf("version %s, but this program supports only version 1", v[4:]), "install the version of unum that the cluster runs"
		}
	}
	return Token{}, e
}

// ID returns the hash by which the record knows the token.
func (t Token) ID() [32]byte { return SecretID(t.Secret) }

// SecretID returns the ID of the token with the secret.
func SecretID(secret [16]byte) [32]byte {
	return sha256.Sum256(append([]byte("unum token id\x00"), secret[:]...))
}
