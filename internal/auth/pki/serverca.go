package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"math/big"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// serverValidity is how long a certificate for outside clients is valid. Browsers and macOS refuse long lifetimes.
const serverValidity = 30 * 24 * time.Hour

// ServerCA signs the certificates that outside clients see. It is not the cluster's CA, because many clients
// refuse Ed25519, and so that no node accepts these certificates from a peer.
type ServerCA struct {
	secret  func() Secret
	cluster *Trust
	last    atomic.Pointer[serverAuthority]
}

// serverAuthority is what a ServerCA derives from one secret.
type serverAuthority struct {
	secret Secret
	cert   *x509.Certificate
	key    *ecdsa.PrivateKey
}

// NewServerCA returns the authority that derives from the current secret. Its certificate has the same bytes on every storage node.
func NewServerCA(secret func() Secret, cluster *Trust) (*ServerCA, error) {
	ca := &ServerCA{secret: secret, cluster: cluster}
	first, err := deriveAuthority(secret(), cluster)
	ca.last.Store(first)
	return ca, err
}

func (ca *ServerCA) current() *serverAuthority {
	a := ca.last.Load()
	if secret := ca.secret(); secret != a.secret {
		a, _ = deriveAuthority(secret, ca.cluster) // NewServerCA has succeeded with the same template
		ca.last.Store(a)
	}
	return a
}

// signed reports whether a result of issue is from the current authority.
func (ca *ServerCA) signed(c *tls.Certificate) bool {
	return c != nil && bytes.Equal(c.Leaf.AuthorityKeyId, ca.current().cert.SubjectKeyId)
}

func deriveAuthority(secret Secret, cluster *Trust) (*serverAuthority, error) {
	ca := &serverAuthority{secret: secret}
	for try := byte(0); ca.key == nil; try++ { // one value in four billion is not a valid key
		raw := secret.Derive("server authority", []byte{try})
		ca.key, _ = ecdsa.ParseRawPrivateKey(elliptic.P256(), raw[:])
	}
	t := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{Organization: []string{"Unum gateways"}, CommonName: cluster.cluster},
		NotBefore:             cluster.cert.NotBefore,
		NotAfter:              cluster.cert.NotAfter,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, ca.key.Public(), deterministic{ca.key})
	if err == nil {
		ca.cert, err = x509.ParseCertificate(der)
	}
	if err != nil {
		return nil, errs.Wrap(err, "create the certificate authority for gateways", "")
	}
	return ca, nil
}

// deterministic signs as RFC 6979 describes.
type deterministic struct{ *ecdsa.PrivateKey }

func (d deterministic) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return d.PrivateKey.Sign(nil, digest, opts)
}

// CertPEM returns the certificate that clients must trust.
func (ca *ServerCA) CertPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: pemCert, Bytes: ca.current().cert.Raw})
}

var hostName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*$`)

// ValidHostName reports whether a certificate can carry the name.
func ValidHostName(name string) bool { return len(name) <= 253 && hostName.MatchString(name) }

// issue returns a new key with a certificate for the host names and addresses. It omits invalid names.
func (ca *ServerCA) issue(hosts []string, now time.Time) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, errs.Wrap(err, "generate key", "")
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	t := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: "Unum gateway"},
		NotBefore:             now.Add(-skew),
		NotAfter:              now.Add(serverValidity),
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range slices.Compact(slices.Sorted(slices.Values(hosts))) {
		if a, err := netip.ParseAddr(host); err == nil {
			t.IPAddresses = append(t.IPAddresses, a.Unmap().AsSlice())
		} else if ValidHostName(host) {
			t.DNSNames = append(t.DNSNames, strings.ToLower(host))
		}
	}
	a := ca.current()
	der, err := x509.CreateCertificate(rand.Reader, t, a.cert, key.Public(), a.key)
	if err != nil {
		return nil, errs.Wrap(err, "sign a gateway certificate", "")
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, errs.Wrap(err, "sign a gateway certificate", "")
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
}
