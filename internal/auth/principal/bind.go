package principal

import (
	"crypto/hmac"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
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
		return refuse(Expired, c.User, keysReplaced).WithRemedy("unum login")
	}
	return nil
}

const keysReplaced = "the login ended when the cluster's keys were replaced"

// IsUnbound reports whether another node's error is that of CheckBinding. Only its class and text cross the network.
func IsUnbound(err error) bool {
	return errs.Has(err, errs.Unauthorized) && strings.Contains(err.Error(), keysReplaced)
}
