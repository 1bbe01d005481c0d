package apiserver

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// checkRename refuses to register an account's UID under another name while it owns something that is bound to its
// present name, and would stop working.
func (a *usersAPI) checkRename(ctx context.Context, u *api.User) error {
	if a.cfg.Shares == nil || u.Uid == 0 || a.cfg.Callers.RequireAdmin(ctx, "add a user") != nil { // the cluster state decides
		return nil
	}
	if _, err := a.roll(ctx); err != nil {
		return err
	}
	v, name := a.cfg.State.View(), a.cfg.Shares.UserName(u.Uid)
	if name == "" || name == u.Name || errs.Has(a.cfg.Shares.CheckUser(u.Uid, name), errs.NotFound) { // nothing of a deleted account works
		return nil
	}
	refuse := func(what string) error {
		return errs.E(errs.Exists, "add user", u.Name, "UID %d belongs to the account %s, whose %ss would stop working under another name", u.Uid, name, what).
			WithRemedy("unum user add %s --uid %d, or remove them first", name, u.Uid)
	}
	for _, kind := range []state.ObjectKind{state.SecretObject, state.ScheduleObject} {
		objects, err := v.Objects(kind)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(objects, func(o state.Object) bool { return o.Owner == u.Uid }) {
			return refuse(kind.String())
		}
	}
	keys, err := v.AccessKeys()
	if slices.ContainsFunc(keys, func(k state.AccessKey) bool { return k.UID == u.Uid && k.User == name }) {
		return refuse("access key")
	}
	return err
}
