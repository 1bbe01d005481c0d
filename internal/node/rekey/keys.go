// Package rekey replaces the keys that a removed node may still know.
//
// The block hash key names all stored data, so it cannot change. Authorities derive from it and from a random salt in
// the cluster state, which a removed node no longer receives.
package rekey

import (
	"crypto/rand"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
)

const objectName = "salt"

// Keys gives the current secret on a storage node. Elsewhere, it is the zero value.
type Keys struct {
	Master pki.Secret // the block hash key
	View   func() state.View
}

// Current returns the secret, and whether it was ever replaced. If the cluster state is unreadable, it returns a
// random one, with which every check fails.
func (k Keys) Current() (secret pki.Secret, replaced bool) {
	if k.View == nil {
		return secret, false
	}
	switch o, err := k.View().Object(state.KeySaltObject, objectName); {
	case errs.Has(err, errs.NotFound):
		return k.Master, false
	case err == nil:
		return k.Master.Derive("replaced secret", o.Value), true
	}
	rand.Read(secret[:])
	return secret, true
}

// Secret returns the first result of Current.
func (k Keys) Secret() pki.Secret {
	secret, _ := k.Current()
	return secret
}

// Check refuses a verified credential that was issued before the last replacement, or by a node removed before it.
func (k Keys) Check(c *principal.Credential) error {
	if secret, replaced := k.Current(); replaced {
		return c.CheckBinding(secret)
	}
	return nil
}
