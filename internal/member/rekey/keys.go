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

// read returns the secret, and the revision of its last replacement or 0.
func (k Keys) read() (pki.Secret, uint64, error) {
	if k.View == nil {
		return pki.Secret{}, 0, nil
	}
	o, err := k.View().Object(state.KeySaltObject, objectName)
	if errs.Has(err, errs.NotFound) {
		return k.Master, 0, nil
	}
	return k.Master.Derive("replaced secret", o.Value), o.Mod, err
}

// Current returns the secret, and whether it was ever replaced. If the cluster state is unreadable, it returns a
// random one, which matches nothing.
func (k Keys) Current() (pki.Secret, bool) {
	secret, version, err := k.read()
	if err != nil {
		rand.Read(secret[:])
	}
	return secret, version != 0 || err != nil
}

// Version changes with each replacement.
func (k Keys) Version() (uint64, error) {
	_, version, err := k.read()
	return version, err
}

// Secret returns the first result of Current.
func (k Keys) Secret() pki.Secret {
	secret, _ := k.Current()
	return secret
}

// Check refuses a verified credential that was issued before the last replacement, or by a node removed before it.
func (k Keys) Check(c *principal.Credential) error {
	secret, version, err := k.read()
	if err != nil || version == 0 {
		return err
	}
	return c.CheckBinding(secret)
}
