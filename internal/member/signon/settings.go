// Package signon lets users log in through an OpenID Connect provider or with a Kerberos ticket (decision 0147).
//
// A provider only says who somebody is. The user must exist in the cluster, and has the cluster's UID, groups and rights.
// Storage nodes keep nothing about a login: the client holds its state, encrypted with a key of the cluster.
//
// Invariant: a user with a provider's identity gets and renews credentials only with a provider's consent.
package signon

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/auth/openid"
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/seal"
)

// The providers.
const (
	OIDC     = "oidc"
	Kerberos = "kerberos"
)

// The flows of an OIDC login.
const (
	CodeFlow   = "code"
	DeviceFlow = "device"
)

const objectName = "sign-on"

// settings is the value of the state.SignOnObject.
type settings struct {
	OIDC       openid.Config `cbor:"1,keyasint,omitzero"`
	UserClaim  string        `cbor:"2,keyasint,omitempty"`
	Console    bool          `cbor:"3,keyasint,omitempty"`
	Keytab     []byte        `cbor:"4,keyasint,omitempty"`
	Identities []identity    `cbor:"5,keyasint,omitempty"`
	// CodeFlow says that the provider knows the redirect addresses.
	CodeFlow bool `cbor:"6,keyasint,omitempty"`
}

// identity says who a user is at the providers.
type identity struct {
	User      string `cbor:"1,keyasint"`
	UID       uint32 `cbor:"2,keyasint"`
	Email     string `cbor:"3,keyasint,omitempty"`
	Subject   string `cbor:"4,keyasint,omitempty"` // at the current issuer
	Principal string `cbor:"5,keyasint,omitempty"`
}

func (set *settings) find(match func(identity) bool) *identity {
	if i := slices.IndexFunc(set.Identities, match); i >= 0 {
		return &set.Identities[i]
	}
	return nil
}

// of returns a user's identity, which it adds if necessary.
func (set *settings) of(u state.User) *identity {
	if id := set.find(func(id identity) bool { return id.User == u.Name && id.UID == u.UID }); id != nil {
		return id
	}
	set.Identities = append(set.Identities, identity{User: u.Name, UID: u.UID})
	return &set.Identities[len(set.Identities)-1]
}

// userFor returns the name of the user who a person is or may become. Once a user has a subject, no claim leads there,
// because names and addresses pass to other people.
func (set *settings) userFor(p *openid.Person) (string, error) {
	if id := set.find(func(id identity) bool { return id.Subject == p.Subject }); id != nil {
		return id.User, nil
	}
	if id := set.find(func(id identity) bool {
		return id.Subject == "" && id.Email != "" && id.Email == lowerASCII(p.Claim("email"))
	}); id != nil {
		return id.User, nil
	}
	name := p.Claim(set.UserClaim)
	if set.UserClaim != "" && name != "" && set.find(func(id identity) bool { return id.User == name && id.Subject+id.Email+id.Principal != "" }) == nil {
		return name, nil
	}
	email := fmt.Sprintf("its email address is %.100q", p.Claim("email"))
	if p.Claim("email") == "" {
		email = "the provider marks no email address as verified"
	}
	return "", errs.E(errs.Unauthorized, "", "", "no user of the cluster has the subject %.255q; %s", p.Subject, email).
		WithRemedy("ask an administrator to run unum sso allow USER --subject SUBJECT")
}

// lowerASCII leaves other letters alone, some of which would become ASCII.
func lowerASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r <= unicode.MaxASCII {
			return unicode.ToLower(r)
		}
		return r
	}, s)
}

// Unseal returns the decrypted value of the object, for a backup.
func Unseal(key pki.Secret, o state.Object) ([]byte, error) {
	value, ok := seal.Decrypt(key, objectName, o.Value)
	if !ok || o.Owner != 0 {
		return nil, errs.E(errs.Corrupt, "", "", "the settings of single sign-on cannot be decrypted")
	}
	return value, nil
}

// Seal reverses Unseal.
func Seal(key pki.Secret, value []byte) []byte { return seal.Encrypt(key, objectName, value) }

// load reads the local replica.
func (s *Service) load() (set *settings, mod uint64, _ error) {
	set = &settings{}
	o, err := s.cfg.State.View().Object(state.SignOnObject, objectName)
	if errs.Has(err, errs.NotFound) {
		return set, 0, nil
	}
	if err == nil {
		o.Value, err = Unseal(s.cfg.Key, o)
	}
	if err == nil {
		err = wire.Unmarshal(o.Value, set)
	}
	return set, o.Mod, err
}

// change edits the current settings, and stores them if they differ. It drops the identities of removed users.
func (s *Service) change(ctx context.Context, propose objects.Proposer, act string, edit func(*settings) error) (set *settings, err error) {
	err = objects.Retry(ctx, propose, func() (_ *state.ObjectChange, err error) {
		if err := s.cfg.State.Sync(ctx); err != nil {
			return nil, stateclient.NoResponse(err)
		}
		var mod uint64
		set, mod, err = s.load()
		before := wire.MustMarshal(set)
		set.Identities = slices.DeleteFunc(set.Identities, func(id identity) bool {
			u, err := s.cfg.State.View().User(id.User)
			return errs.Has(err, errs.NotFound) || err == nil && u.UID != id.UID
		})
		if err == nil {
			err = edit(set)
		}
		set.Identities = slices.DeleteFunc(set.Identities, func(id identity) bool { return id.Email+id.Subject+id.Principal == "" })
		after := wire.MustMarshal(set)
		if err != nil || bytes.Equal(before, after) {
			return nil, err
		}
		return &state.ObjectChange{Act: act, Object: state.Object{Kind: state.SignOnObject, Name: objectName, Mod: mod, Value: Seal(s.cfg.Key, after)}}, nil
	})
	return set, err
}
