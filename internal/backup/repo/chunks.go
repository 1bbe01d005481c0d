package repo

import (
	"bytes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"

	"filippo.io/age"
	"golang.org/x/crypto/chacha20poly1305"
)

// The layout of an age file, from https://age-encryption.org/v1: a header, a nonce, and chunks that are authenticated separately.
const (
	// ageNonceSize is the size of the nonce in bytes.
	ageNonceSize = 16
	// chunkSize is how many plain bytes a chunk has.
	chunkSize = 64 << 10
	// sealedChunkSize is how many bytes a chunk takes in the file.
	sealedChunkSize = chunkSize + chacha20poly1305.Overhead
	// maxAgeHeader bounds the header for maxRecipients post-quantum keys, in bytes.
	maxAgeHeader = 64 << 10
)

// chunkCipher decrypts single chunks of an age file. age.DecryptReaderAt would read the last chunk first, and refuse
// the whole file if that one is damaged.
type chunkCipher struct {
	aead       cipher.AEAD
	start, end int64 // of the chunks in the file
}

// chunkCipher takes the beginning of a file of that size. It returns nil if the header is damaged or for another key.
func (keys Identities) chunkCipher(beginning []byte, size int64) *chunkCipher {
	header, err := age.ExtractHeader(bytes.NewReader(beginning))
	if err != nil || len(beginning) < len(header)+ageNonceSize {
		return nil
	}
	fileKey, err := age.DecryptHeader(header, keys...)
	if err != nil {
		return nil
	}
	key, err := hkdf.Key(sha256.New, fileKey, beginning[len(header):][:ageNonceSize], "payload", chacha20poly1305.KeySize)
	if err != nil {
		return nil
	}
	aead, err := chacha20poly1305.New(key)
	if err != nil {
		return nil
	}
	return &chunkCipher{aead, int64(len(header) + ageNonceSize), size}
}

func (c *chunkCipher) chunks() int64 {
	return (c.end - c.start + sealedChunkSize - 1) / sealedChunkSize
}

// offset returns where a chunk begins in the file, or the file's end.
func (c *chunkCipher) offset(chunk int64) int64 { return min(c.start+chunk*sealedChunkSize, c.end) }

// open decrypts the chunks from first up to end, with which sealed begins. A damaged or missing chunk becomes zeros.
func (c *chunkCipher) open(sealed []byte, first, end int64) (plain []byte, damaged map[int64]bool) {
	plain, damaged = make([]byte, 0, max(0, end-first)*chunkSize), map[int64]bool{}
	for n := first; n < min(end, c.chunks()); n++ {
		size := int(c.offset(n+1) - c.offset(n))
		var nonce [chacha20poly1305.NonceSize]byte // a counter, and a flag for the last chunk
		binary.BigEndian.PutUint64(nonce[len(nonce)-1-8:], uint64(n))
		if n == c.chunks()-1 {
			nonce[len(nonce)-1] = 1
		}
		chunk := sealed[:min(size, len(sealed))]
		sealed = sealed[len(chunk):]
		if more, err := c.aead.Open(plain, nonce[:], chunk, nil); err == nil {
			plain = more
		} else {
			plain, damaged[n] = append(plain, make([]byte, max(0, size-c.aead.Overhead()))...), true
		}
	}
	return plain, damaged
}
