package principal

import (
	"crypto/hmac"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
)

// Bind replaces the serial number by a MAC of the other fields, which a former voter cannot forge without the
// current secret. The encoding stays the same, so clients need to know nothing of it.
func (c Credential) Bind(secret pki.Secret) Credential {
	clear(c.Serial[:])
	mac := secret.Derive("credential", wire.MustMarshal(c))
	copy(c.Serial[:], mac[:])
	return c
}

// CheckBinding refuses a credential that Bind has not returned for this secret.
func (c Credential) CheckBinding(secret pki.Secret) error {
	if want := c.Bind(secret).Serial; !hmac.Equal(c.Serial[:], want[:]) {
		return refuse(Expired, c.User, "the login ended when the cluster's keys were replaced").WithRemedy("unum login")
	}
	return nil
}
