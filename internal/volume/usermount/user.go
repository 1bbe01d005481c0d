package usermount

import (
	"os/user"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/fs/userfs"
	"github.com/unum-os/unum/internal/member/access"
)

// User is the cluster user who owns the mount.
type User struct {
	Name    string
	UID     uint32    // in the cluster
	Account idmap.IDs // the local account that logged in
	Map     idmap.Map // between the two

	login atomic.Pointer[access.Login]
	ids   atomic.Pointer[idmap.IDs]
}

func newUser(account uint32, l *access.Login) *User {
	u := &User{Name: l.Credential.User, UID: l.Credential.UID, Account: localIDs(account, l.Credential.GID)}
	u.renew(l)
	u.Map = userfs.Map(u.Account, u.IDs())
	return u
}

func (u *User) renew(l *access.Login) {
	c := l.Credential
	u.ids.Store(&idmap.IDs{UID: c.UID, GID: c.GID, Groups: append([]uint32{c.GID}, c.Groups...)})
	u.login.Store(l)
}

// IDs returns the user's cluster IDs as of the last renewal. The groups include the primary group.
func (u *User) IDs() idmap.IDs { return *u.ids.Load() }

// Login returns the user's latest credential, which may have expired.
func (u *User) Login() *access.Login { return u.login.Load() }

// Proof returns that credential as it is sent.
func (u *User) Proof() principal.Proof { return u.Login().Proof }

// is reports whether a login is this user's.
func (u *User) is(l *access.Login) bool {
	return l.Credential.User == u.Name && l.Credential.UID == u.UID
}

// localIDs looks up an account's groups. One that is not in the account files has none, and keeps the cluster's GID.
func localIDs(uid, clusterGID uint32) idmap.IDs {
	account := idmap.IDs{UID: uid, GID: clusterGID}
	u, err := user.LookupId(strconv.FormatUint(uint64(uid), 10))
	if err != nil {
		return account
	}
	more, _ := u.GroupIds() // userfs makes up for missing groups
	for _, text := range append([]string{u.Gid}, more...) {
		if gid, err := strconv.ParseUint(text, 10, 32); err == nil && !slices.Contains(account.Groups, uint32(gid)) {
			account.Groups = append(account.Groups, uint32(gid))
			account.GID = account.Groups[0]
		}
	}
	return account
}
