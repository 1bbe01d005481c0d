package pki

import (
	"crypto/sha256"
	"encoding/base32"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/base/errs"
)

// What people copy, tokens of all kinds, is a prefix and, in Crockford's alphabet
// of base 32 (no i, l, o, u), the bytes and the first 4 of the SHA-256 of prefix and
// bytes, so that a typing error is told from a refused token.
var crockford = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

const (
	lineSum = 4 // bytes of a token's checksum
	// maxLine bounds what is looked at, with the spaces that a mail may have put in.
	maxLine = 4096
)

func sumLine(prefix string, b []byte) []byte {
	h := sha256.Sum256(append([]byte(prefix), b...))
	return h[:lineSum]
}

// EncodeLine returns the line that people copy for b.
func EncodeLine(prefix string, b []byte) string {
	return prefix + crockford.EncodeToString(append(b[:len(b):len(b)], sumLine(prefix, b)...))
}

// trimLine returns a copied line in its one spelling, but for mistaken letters: without
// what mails put into it, marks of quoting and breaks that nobody sees among them.
func trimLine(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case unicode.Is(unicode.Pd, r): // one of the many dashes
			return '-'
		case unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}
		return -1
	}, s)
}

// DecodeLine reads what EncodeLine gave for size bytes; case, spaces, line
// breaks and signs do not matter, nor which of two letters that look alike was read. Errors
// are of class Invalid and say no more than why.
func DecodeLine(prefix, s string, size int) ([]byte, error) {
	bad := func(format string, args ...any) ([]byte, error) {
		return nil, errs.E(errs.Invalid, "", "", format, args...)
	}
	if len(s) > maxLine {
		return bad("the token is too long")
	}
	rest, ok := strings.CutPrefix(trimLine(s), prefix)
	if !ok {
		return bad("the token must begin with %s", prefix)
	}
	if want := crockford.EncodedLen(size + lineSum); len(rest) != want {
		return bad("%d characters after %s, want %d", len(rest), prefix, want)
	}
	rest = strings.NewReplacer("i", "1", "l", "1", "o", "0").Replace(rest)
	b, err := crockford.DecodeString(rest)
	if err != nil || crockford.EncodeToString(b) != rest {
		return bad("a character is mistyped: a token contains only digits and letters other than u")
	}
	if string(b[size:]) != string(sumLine(prefix, b[:size])) {
		return bad("the checksum does not match: a character is mistyped")
	}
	return b[:size], nil
}
