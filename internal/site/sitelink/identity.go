// Package sitelink is the connection between two clusters (decision 0145).
//
// Each end of a link has one key, which the other end pins. One end dials, and both then make calls. A call is a stream
// with a request, a reply, and optionally a body of any length.
//
// The peer is not trusted: messages, concurrent calls and their rate are bounded, and its errors become plain text.
package sitelink

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"math/big"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/cluster/rpc"
)

const (
	// TokenPrefix begins every invitation.
	TokenPrefix = "unumsite1-"
	// MaxAddrs bounds the addresses of a site.
	MaxAddrs = 8
	// defaultPort is that of a node.
	defaultPort = "7400"
)

// PublicKey identifies one end of a link.
type PublicKey [ed25519.PublicKeySize]byte

// ServerName tells the accepting node which link is meant.
func (k PublicKey) ServerName() string {
	sum := sha256.Sum256(k[:])
	return hex.EncodeToString(sum[:16])
}

// Identity is the private key of one end.
type Identity struct{ key ed25519.PrivateKey }

// NewIdentity derives a key, which all storage nodes of a cluster can do.
func NewIdentity(master pki.Secret, salt string) Identity {
	seed := master.Derive("site link", []byte(salt))
	return Identity{ed25519.NewKeyFromSeed(seed[:])}
}

// Public returns the public key.
func (id Identity) Public() PublicKey { return PublicKey(id.key.Public().(ed25519.PublicKey)) }

// TLS returns a configuration that accepts any peer with a key. The caller checks PeerKey.
func (id Identity) TLS() (*tls.Config, error) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, id.key.Public(), id.key)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{rpc.SiteProtocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: id.key}}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // keys are pinned, so neither names nor clocks matter
		VerifyConnection: func(cs tls.ConnectionState) error {
			if PeerKey(cs) == (PublicKey{}) {
				return errs.E(errs.Unauthorized, "", "", "the peer has no key of a link")
			}
			return nil
		},
	}, err
}

// PeerKey returns the key that the peer has proved, or zero.
func PeerKey(cs tls.ConnectionState) (k PublicKey) {
	if len(cs.PeerCertificates) > 0 {
		key, _ := cs.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
		copy(k[:], key)
	}
	return k
}

// Token invites another cluster.
type Token struct {
	Key    PublicKey
	Secret [16]byte
	Addrs  []string
}

// Text returns the line that people copy. They may edit its addresses.
func (t Token) Text() string {
	return pki.EncodeLine(TokenPrefix, slices.Concat(t.Key[:], t.Secret[:])) + "@" + strings.Join(t.Addrs, ",")
}

// ParseToken reverses Text, also after a mail program has wrapped the line.
func ParseToken(text string) (t Token, err error) {
	line, addrs, found := strings.Cut(strings.Trim(strings.Join(strings.Fields(textfile.Decode(text)), ""), "\"'<>."), "@")
	b, err := pki.DecodeLine(TokenPrefix, line, len(t.Key)+len(t.Secret))
	if err != nil {
		return t, err
	}
	if !found {
		return t, errs.E(errs.Invalid, "", "", "the token is incomplete: it must end with @ and the site's addresses")
	}
	copy(t.Secret[:], b[copy(t.Key[:], b):])
	t.Addrs, err = ParseAddrs(strings.Split(addrs, ","))
	return t, err
}

var hostForm = regexp.MustCompile(`^[\w.-]{1,253}$`)

// ParseAddrs checks addresses, and adds the default port to those without one.
func ParseAddrs(list []string) (addrs []string, _ error) {
	if len(list) > MaxAddrs {
		return nil, errs.E(errs.TooLarge, "", "", "a site can have at most %d addresses", MaxAddrs)
	}
	for _, text := range list {
		text = strings.TrimSpace(text)
		host, port, err := net.SplitHostPort(text)
		if err != nil {
			host, port = strings.Trim(text, "[]"), defaultPort
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || net.ParseIP(host) == nil && !hostForm.MatchString(host) {
			return nil, errs.E(errs.Invalid, "", "", "%.100q is not HOST or HOST:PORT", text)
		}
		addrs = append(addrs, net.JoinHostPort(host, port))
	}
	return addrs, nil
}
