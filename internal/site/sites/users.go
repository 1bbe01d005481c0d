package sites

import (
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/idmapfs"
)

// Users says how this cluster's users appear at other sites.
type Users struct {
	State  *stateclient.Client
	People *idmapfs.Ledger
}

// Name returns the name by which other sites know a user, or "".
func (us Users) Name(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	if u, err := us.State.View().UserByUID(uid); err == nil {
		return u.Name
	}
	name := us.People.Map().Name(idmap.User, uid)
	if _, err := us.State.View().User(name); !errs.Has(err, errs.NotFound) { // that is somebody else
		return ""
	}
	return name
}

// PrimaryGroup takes and returns cluster IDs.
func (us Users) PrimaryGroup(uid uint32) uint32 {
	if u, err := us.State.View().UserByUID(uid); err == nil {
		return u.GID
	}
	people := us.People.Map()
	if account, err := passwd.ByUID(people.ToLocal.Of(idmap.User, uid)); err == nil {
		if local, err := account.IDs(); err == nil {
			return people.ToTree.Of(idmap.Group, local.GID)
		}
	}
	return uid
}
