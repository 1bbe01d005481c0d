package pki

import (
	"crypto/x509"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestVoucher(t *testing.T) {
	ca, _ := NewCA("home")
	chainOf := func(s Secret, replaced bool) []*x509.Certificate {
		key, csr, _ := NewRequest()
		cert, _ := ca.Sign(csr, 1, RoleStore, time.Now())
		h, _ := NewHolder(ca.Trust(), cert, key)
		h.VouchWith(func() (Secret, bool) { return s, replaced })
		c, _ := h.GetChain(nil)
		chain, err := x509.ParseCertificates(slices.Concat(c.Certificate...))
		if err != nil {
			t.Fatal(err)
		}
		return chain
	}
	member, former := chainOf(Secret{2}, true), chainOf(Secret{1}, true)
	renewal := Token{Authority: ca.Trust().Fingerprint()}
	token, err := ParseToken(Token{Authority: renewal.Authority, Voucher: Secret{2}.Voucher()}.String())
	if err != nil {
		t.Fatal(err)
	}
	for _, token := range []Token{token, renewal} {
		if _, err := token.VerifyServer(member, time.Now()); err != nil {
			t.Error(err)
		}
	}
	for name, chain := range map[string][]*x509.Certificate{
		"no voucher": chainOf(Secret{1}, false), "an older secret": former, "a member's voucher": {former[0], member[1], member[2]},
	} {
		if _, err := token.VerifyServer(chain, time.Now()); !errs.Has(err, errs.Unauthorized) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
