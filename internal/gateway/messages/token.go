package messages

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/ids"
)

// A token is its kind, an inode, a payload and a truncated HMAC-SHA-256 of these. Users store rights, so the layout
// is a format.
const (
	handleToken = 'h' // payload: the user's UID
	rightToken  = 'r' // the right's kind and ID
	cursorToken = 'c' // a msglog.Cursor

	// tokenHead is the size of the kind and the inode in bytes.
	tokenHead = 1 + 8
	// tokenMAC is the size of the signature in bytes.
	tokenMAC = 16
)

// signer is the key of tokens.
type signer []byte

func newSigner(secret [32]byte) signer {
	mac := hmac.New(sha256.New, secret[:])
	mac.Write([]byte("unum message tokens"))
	return mac.Sum(nil)
}

func (s *Service) tokens() signer { return newSigner(s.cfg.Secret()) }

func (k signer) sign(kind byte, ino ids.Inode, payload []byte) []byte {
	b := append(binary.BigEndian.AppendUint64([]byte{kind}, uint64(ino)), payload...)
	mac := hmac.New(sha256.New, k)
	mac.Write(b)
	return mac.Sum(b)[:len(b)+tokenMAC]
}

// mask hides or reveals a token's payload in place. A cursor would tell a sender about the messages of others.
func (k signer) mask(token []byte) []byte {
	if end := len(token) - tokenMAC; end > tokenHead {
		mac := hmac.New(sha256.New, k)
		mac.Write(append([]byte{0}, token[end:]...)) // no token begins with 0
		subtle.XORBytes(token[tokenHead:end], token[tokenHead:end], mac.Sum(nil))
	}
	return token
}

func (k signer) verify(kind byte, token []byte) (ino ids.Inode, payload []byte, ok bool) {
	if len(token) < tokenHead+tokenMAC {
		return 0, nil, false
	}
	ino, payload = ids.Inode(binary.BigEndian.Uint64(token[1:])), token[tokenHead:len(token)-tokenMAC]
	return ino, payload, hmac.Equal(token, k.sign(kind, ino, payload))
}
