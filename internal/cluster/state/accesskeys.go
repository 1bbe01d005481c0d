package state

import (
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// MaxAccessKeys bounds the access keys of the cluster, all of which a new one makes the machine read.
	MaxAccessKeys = 10_000
	// MaxUserAccessKeys bounds those of one user, so that nobody can use up the rest.
	MaxUserAccessKeys = 32
	// MaxKeyShares bounds the shares that one key names.
	MaxKeyShares = 16
	// AccessKeyIDLength is the number of characters in a key's ID, as S3 clients expect it.
	AccessKeyIDLength = 20
)

// AccessKey lets S3 and WebDAV clients act as a user. It holds no secret: storage nodes derive that
// from the ID, the salt and a key that is not in the cluster state.
type AccessKey struct {
	ID   string   `cbor:"1,keyasint"`
	Salt [16]byte `cbor:"2,keyasint"`
	// Mask is XORed into the derived secret, so that a restored key keeps the secret that it had in another cluster.
	Mask *[32]byte `cbor:"20,keyasint,omitempty"`

	// The user, in cluster IDs, when the key was created.
	User   string   `cbor:"3,keyasint,omitempty"` // empty if the UID had no name
	UID    uint32   `cbor:"4,keyasint"`
	GID    uint32   `cbor:"5,keyasint"`
	Groups []uint32 `cbor:"6,keyasint,omitempty"`

	Created int64 `cbor:"7,keyasint,omitempty"` // cluster time, ns; the machine sets it
	Expires int64 `cbor:"8,keyasint,omitempty"` // cluster time, ns; 0: never

	// These need ShareSettingsRules.
	ReadOnly bool     `cbor:"9,keyasint,omitempty"`
	Shares   []string `cbor:"10,keyasint,omitempty"` // the names of existing shares; empty: all shares
}

// summary describes the key for the audit log.
func (k *AccessKey) summary() string {
	text := k.ID + " for " + k.Owner()
	if k.ReadOnly {
		text += " --read-only"
	}
	if len(k.Shares) > 0 {
		text += " --share " + strings.Join(k.Shares, ",")
	}
	return text
}

// Owner names the key's user for people.
func (k *AccessKey) Owner() string {
	if k.User != "" {
		return k.User
	}
	return "uid " + strconv.FormatUint(uint64(k.UID), 10)
}

// ValidAccessKeyID reports whether a key can have the ID.
func ValidAccessKeyID(id string) bool {
	return len(id) == AccessKeyIDLength && strings.Trim(id, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == ""
}

// MaySeeAccessKey reports whether the principal may know of the key.
func (r Rights) MaySeeAccessKey(k *AccessKey) bool { return r.admin || r.is(k.UID) }

// is reports whether the principal is that user, on a storage node.
func (r Rights) is(uid uint32) bool { return r.stores && !r.who.System && r.who.UID == uid }

// ownsAccessKey reports whether s concerns only a key of the principal. A user on a client node owns
// none, because that node's root could otherwise turn a login into permanent access.
func (t *txn) ownsAccessKey(s *Sharing) bool {
	var k AccessKey
	switch {
	case !s.single():
		return false
	case s.AddKey != nil:
		return t.rights.is(s.AddKey.UID)
	case s.DropKey == "":
		return false
	case !t.Load(t.accessKeyKey(s.DropKey), &k):
		k.UID = t.rights.who.UID // a user who mistypes an ID learns that there is no such key
	}
	return t.rights.is(k.UID)
}

func (s *store) accessKeyKey(id string) []byte { return append(s.Key(tagAccessKey), id...) }

func (s *store) accessKeys() (out []AccessKey) {
	scanValues(s, s.Key(tagAccessKey), kv.After(s.Key(tagAccessKey)), func(k AccessKey) bool {
		out = append(out, k)
		return true
	})
	return out
}

func (t *txn) addAccessKey(k AccessKey) Refusal {
	var u User
	_, exists := t.Get(t.accessKeyKey(k.ID))
	switch {
	case !ValidAccessKeyID(k.ID) || k.UID == principal.NoUID || k.GID == principal.NoUID || len(k.User) > MaxText || k.Expires < 0:
		return no(errs.Invalid, "the access key is malformed")
	case len(k.Groups) > principal.MaxGroups:
		return no(errs.TooLarge, "the user has %d groups, limit %d", len(k.Groups), principal.MaxGroups)
	case exists:
		return no(errs.Exists, "an access key with this ID exists")
	case t.Load(t.Key(tagUser, uint64(k.UID)), &u) && u.Disabled:
		return no(errs.Invalid, "user %s is disabled", u.Name)
	case len(k.Shares) > MaxKeyShares:
		return no(errs.TooLarge, "the key names %d shares, limit %d", len(k.Shares), MaxKeyShares)
	}
	for _, name := range k.Shares {
		if _, exists := t.Get(t.shareKey(name)); !exists {
			return no(errs.NotFound, "there is no share %q", shown(name))
		}
	}
	all, own := t.accessKeys(), 0
	for _, x := range all {
		if x.UID == k.UID {
			own++
		}
	}
	switch {
	case own >= MaxUserAccessKeys:
		return no(errs.NoSpace, "the user has %d access keys, which is the limit; revoke one first", own)
	case len(all) >= MaxAccessKeys:
		return no(errs.NoSpace, "the cluster has %d access keys, which is the limit; revoke one first", len(all))
	}
	k.Created = t.now
	t.count.Revision++
	t.save(t.accessKeyKey(k.ID), k)
	t.event(KindAccessKey, k.ID, false)
	return done
}

func (t *txn) dropAccessKey(id string) Refusal {
	if _, exists := t.Get(t.accessKeyKey(id)); !exists {
		return no(errs.NotFound, "there is no such key")
	}
	t.count.Revision++
	t.deleteAccessKey(id)
	return done
}

func (t *txn) dropAccessKeysOf(uid uint32) {
	for _, k := range t.accessKeys() {
		if k.UID == uid {
			t.deleteAccessKey(k.ID)
		}
	}
}

// dropShareFromKeys keeps limited keys out of a later share with the same name. It revokes a key that
// names no other share.
func (t *txn) dropShareFromKeys(name string) {
	for _, k := range t.accessKeys() {
		if !slices.Contains(k.Shares, name) {
			continue
		}
		if k.Shares = slices.DeleteFunc(k.Shares, func(s string) bool { return s == name }); len(k.Shares) == 0 {
			t.deleteAccessKey(k.ID)
		} else {
			t.save(t.accessKeyKey(k.ID), k)
			t.event(KindAccessKey, k.ID, false)
		}
	}
}

func (t *txn) deleteAccessKey(id string) {
	t.delete(t.accessKeyKey(id))
	t.event(KindAccessKey, id, true)
}

// AccessKeys returns all access keys, including expired ones, in order of ID.
func (v View) AccessKeys() (_ []AccessKey, err error) {
	defer kv.Catch(&err)
	return v.s.accessKeys(), nil
}

// AccessKey returns one access key; class NotFound if there is none.
func (v View) AccessKey(id string) (k AccessKey, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.accessKeyKey(id), &k) {
		return k, errs.E(errs.NotFound, "", "", "there is no such access key")
	}
	return k, nil
}

// UserByUID returns one user; class NotFound if there is none.
func (v View) UserByUID(uid uint32) (u User, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.Key(tagUser, uint64(uid)), &u) {
		return u, errs.E(errs.NotFound, "user", strconv.FormatUint(uint64(uid), 10), "not in the cluster state")
	}
	return u, nil
}
