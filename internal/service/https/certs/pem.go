package certs

import (
	"bytes"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/service/secret"
)

const (
	// maxPEM bounds the bytes of a chain or a key.
	maxPEM = secret.MaxValue
	// minRSA is the size in bits of the smallest RSA key that clients accept.
	minRSA = 2048
)

// parsePair reads an administrator's certificate, and refuses one that no client would accept now.
func parsePair(chain, key []byte, now time.Time) (*tls.Certificate, error) {
	if max(len(chain), len(key)) > maxPEM {
		return nil, invalid("the certificate or its key exceeds %d KiB", maxPEM>>10)
	}
	chain, key = textfile.Decode(chain), textfile.Decode(key)
	c, err := tls.X509KeyPair(chain, key)
	switch {
	case err != nil && bytes.Contains(key, []byte("ENCRYPTED")):
		return nil, invalid("the key has a passphrase").WithRemedy("openssl pkey -in KEY | unum https import NAME --cert FILE --key -")
	case err != nil:
		return nil, invalid("want PEM with the host's certificate first, and its private key: %v", err)
	case bytes.Count(chain, []byte("-----BEGIN CERTIFICATE-----")) != len(c.Certificate):
		return nil, invalid("a certificate of the chain is cut off or damaged")
	}
	for i, der := range c.Certificate {
		if _, err := x509.ParseCertificate(der); err != nil {
			return nil, invalid("certificate %d of the chain is damaged: %v", i+1, err)
		}
	}
	public, isRSA := c.Leaf.PublicKey.(*rsa.PublicKey)
	switch leaf, uses := c.Leaf, c.Leaf.ExtKeyUsage; {
	case len(leaf.DNSNames) == 0:
		return nil, invalid("the certificate has no host name among its subject alternative names")
	case len(uses) > 0 && !slices.Contains(uses, x509.ExtKeyUsageServerAuth) && !slices.Contains(uses, x509.ExtKeyUsageAny):
		return nil, invalid("the certificate is not for servers")
	case isRSA && public.N.BitLen() < minRSA:
		return nil, invalid("the RSA key has fewer than %d bits", minRSA)
	case now.After(leaf.NotAfter):
		return nil, invalid("the certificate expired on %v", leaf.NotAfter)
	case now.Before(leaf.NotBefore):
		return nil, invalid("the certificate is not valid before %v", leaf.NotBefore)
	}
	return &c, nil
}
