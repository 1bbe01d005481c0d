package pki

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// A former voter can still sign node certificates. Members check each other's keys against the cluster state, but a
// joining machine cannot. After a replacement of the Secret, its token therefore also names a key derived from that,
// and the server presents a voucher: a certificate for its own key, signed with the derived one.

func (s Secret) voucherKey() ed25519.PrivateKey {
	seed := s.Derive("join vouchers", nil)
	return ed25519.NewKeyFromSeed(seed[:])
}

// Voucher returns the value for Token.Voucher.
func (s Secret) Voucher() [32]byte { return [32]byte(s.voucherKey().Public().(ed25519.PublicKey)) }

// VouchWith makes GetChain include a voucher while current reports a replaced secret.
func (h *Holder) VouchWith(current func() (_ Secret, replaced bool)) { h.secret.Store(&current) }

func (h *Holder) appendVoucher(chain [][]byte, leaf *x509.Certificate) ([][]byte, error) {
	current := h.secret.Load()
	if current == nil {
		return chain, nil
	}
	secret, replaced := (*current)()
	if !replaced {
		return chain, nil
	}
	t := &x509.Certificate{SerialNumber: leaf.SerialNumber, Subject: leaf.Subject, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter}
	der, err := x509.CreateCertificate(rand.Reader, t, t, leaf.PublicKey, secret.voucherKey())
	return append(chain, der), errs.Wrap(err, "sign a voucher", "")
}

// VerifyServer is VerifyJoin, and also checks the voucher if the token asks for one.
func (t Token) VerifyServer(chain []*x509.Certificate, now time.Time) (*Trust, error) {
	trust, err := VerifyJoin(chain, t.Authority, now)
	if err != nil || t.Voucher == [32]byte{} {
		return trust, err
	}
	if v := chain[1]; !bytes.Equal(v.RawSubjectPublicKeyInfo, chain[0].RawSubjectPublicKeyInfo) || !ed25519.Verify(t.Voucher[:], v.RawTBSCertificate, v.Signature) {
		return nil, errs.E(errs.Unauthorized, "verify certificate", chain[0].Subject.CommonName, "the server has other keys than the token: one of them predates unum rekey").
			WithRemedy("check the address, and create a new token")
	}
	return trust, nil
}
