// Package owned stores objects of the cluster state whose names are separate for each user, such as secrets and
// schedules. It acts for the caller of the control API.
package owned

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// MaxName bounds a name, in bytes.
const MaxName = 64

// CheckName refuses a name that would need quoting as a file name. The error does not repeat it: it may be a
// misplaced secret.
func CheckName(name string) error {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."
	if name == "" || len(name) > MaxName || name[0] == '.' || name[0] == '-' || strings.Trim(name, allowed) != "" {
		return errs.E(errs.Invalid, "", "", "a name has 1 to %d letters, digits, underscores, hyphens and dots, and begins with neither a hyphen nor a dot", MaxName)
	}
	return nil
}

// Key returns the name of a user's object in the cluster state.
func Key(owner uint32, name string) string { return fmt.Sprintf("%d/%s", owner, name) }

// Name returns the name that the owner has given to an object.
func Name(o state.Object) string {
	_, name, _ := strings.Cut(o.Name, "/")
	return name
}

// Callers identifies the caller of the control API, and proposes commands in that name.
type Callers interface {
	Principal(socket.Cred) (principal.Principal, principal.Proof, error)
	Do(context.Context, state.Command) (*state.Result, error)
}

// Users knows the cluster's users.
type Users interface {
	// FindUser returns a user's cluster IDs.
	FindUser(ctx context.Context, name string) (socket.Cred, error)
	// UserName returns the current name of a cluster UID, or "".
	UserName(uid uint32) string
	// CheckUser fails with class NotFound if the user who had that UID and name is disabled or gone.
	CheckUser(uid uint32, name string) error
}

// Store holds the objects of one kind.
type Store struct {
	Kind    state.ObjectKind
	State   *stateclient.Client
	Callers Callers
	Users   Users
}

// Owner returns the name of an object's owner, or else the UID.
func (s Store) Owner(uid uint32) string { return cmp.Or(s.Users.UserName(uid), fmt.Sprint(uid)) }

// Caller brings the local replica up to date, and returns the caller's cluster UID and rights.
func (s Store) Caller(ctx context.Context) (uid uint32, r state.Rights, err error) {
	who, _, err := s.Callers.Principal(api.Peer(ctx))
	if err != nil {
		return 0, r, err
	}
	if err := s.State.Sync(ctx); err != nil {
		return 0, r, stateclient.NoResponse(err)
	}
	r, err = s.State.View().Rights(who)
	return who.UID, r, err
}

// List returns the objects that the caller may manage.
func (s Store) List(ctx context.Context) ([]state.Object, error) {
	_, rights, err := s.Caller(ctx)
	if err != nil {
		return nil, err
	}
	all, err := s.State.View().Objects(s.Kind)
	return slices.DeleteFunc(all, func(o state.Object) bool { return !rights.MayManage(o.Owner) }), err
}

// Get returns an object that the caller may manage. Its Mod is 0 if it does not exist. user is a name, a cluster UID,
// or "" for the caller.
func (s Store) Get(ctx context.Context, user, name string) (o state.Object, err error) {
	if err := CheckName(name); err != nil {
		return o, err
	}
	owner, rights, err := s.Caller(ctx)
	if err != nil {
		return o, err
	}
	if n, err := strconv.ParseUint(user, 10, 32); err == nil {
		owner = uint32(n)
	} else if user != "" {
		c, err := s.Users.FindUser(ctx, user)
		if err != nil {
			return o, err
		}
		owner = c.UID
	}
	if !rights.MayManage(owner) {
		return o, errs.E(errs.Permission, "", "", "only an administrator may manage another user's %vs", s.Kind)
	}
	if o, err = s.State.View().Object(s.Kind, Key(owner, name)); errs.Has(err, errs.NotFound) {
		return state.Object{Kind: s.Kind, Name: Key(owner, name), Owner: owner}, nil
	}
	return o, err
}

// MustExist fails if Get has not found the object.
func (s Store) MustExist(o state.Object) error {
	if o.Mod == 0 {
		return errs.E(errs.NotFound, "", "", "user %s has no %v %s", s.Owner(o.Owner), s.Kind, Name(o)).WithRemedy("unum %v list", s.Kind)
	}
	return nil
}

// Change lets edit modify what Get returns, and proposes the result. It starts again after a concurrent change. The
// verb appears in the audit log.
func (s Store) Change(ctx context.Context, verb, user, name string, edit func(*state.ObjectChange) error) error {
	act := verb + " " + s.Kind.String()
	propose := func(ctx context.Context, cmd state.Command) (*state.Result, error) {
		res, err := s.Callers.Do(ctx, cmd)
		return res, errs.Wrap(err, act, name)
	}
	return objects.Retry(ctx, propose, func() (c *state.ObjectChange, err error) {
		c = &state.ObjectChange{Act: act}
		if c.Object, err = s.Get(ctx, user, name); err == nil {
			err = edit(c)
		}
		if c.Delete {
			c.Object.Value = nil
		}
		return c, errs.Wrap(err, act, "")
	})
}
