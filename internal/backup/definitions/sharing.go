package definitions

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/gateway/shares"
)

// sharing restores the shares, and then the access keys, which may name them.
func (r *Restore) sharing(ctx context.Context) error {
	failed := each(ctx, r.Doc.Shares, func(s state.Share) error { return errs.Wrap(r.share(ctx, s), "restore share", s.Name) })
	present, err := r.View.Shares()
	if err != nil {
		return err
	}
	if len(present) > 0 {
		r.note("shares: NFS clients must mount again, and TLS clients need this cluster's certificate (unum share certificate)")
	}
	return cmp.Or(failed, each(ctx, r.Doc.AccessKeys, func(k AccessKey) error {
		if failed != nil && slices.ContainsFunc(k.Key.Shares, func(name string) bool { return !hasShare(present, name) }) {
			return nil // a repetition restores it with all its shares
		}
		return errs.Wrap(r.accessKey(ctx, k, present), "restore access key", k.Key.ID)
	}))
}

func hasShare(all []state.Share, name string) bool {
	return slices.ContainsFunc(all, func(s state.Share) bool { return s.Name == name })
}

func (r *Restore) share(ctx context.Context, s state.Share) error {
	present, err := r.View.Shares()
	if err != nil || hasShare(present, s.Name) {
		return err
	}
	dir, err := r.Site.Lookup(ctx, s.Path, true) // a user's link must not choose what is shared
	if missing(err) || err == nil && dir.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		r.note("share %s is not restored, because there is no directory %s", s.Name, path.Join(r.Mount, s.Path))
		return nil
	} else if err != nil {
		return err
	}
	if s.Root = dir.Ino; !slices.ContainsFunc(present, func(x state.Share) bool { return x.Address == s.Address }) {
		if err := r.fitAddress(ctx, "share "+s.Name, &s.Address); err != nil {
			return err
		}
	}
	return r.do(ctx, state.SharingCommand(state.Sharing{AddShare: &s}))
}

func missing(err error) bool {
	return errs.Has(err, errs.NotFound) || errs.Has(err, errs.NotDir) || errs.Has(err, errs.Loop)
}

// fitAddress clears a floating address that this cluster cannot have.
func (r *Restore) fitAddress(ctx context.Context, what string, address *string) error {
	if *address == "" {
		return nil
	}
	err := r.Site.CheckAddress(ctx, *address)
	if err == nil || outage(ctx, err) {
		return err
	}
	r.note("%s is served on the nodes' own addresses instead of %s: %s", what, *address, errs.Line(err))
	*address = ""
	return nil
}

func (r *Restore) accessKey(ctx context.Context, from AccessKey, present []state.Share) error {
	k := from.Key
	if _, err := r.View.AccessKey(k.ID); !errs.Has(err, errs.NotFound) {
		return err
	}
	k.Shares = slices.DeleteFunc(slices.Clone(k.Shares), func(name string) bool { return !hasShare(present, name) })
	switch disabled, err := r.View.Disabled(k.UID); {
	case err != nil:
		return err
	case disabled:
		r.note("access key %s is not restored, because %s is disabled", k.ID, k.Owner())
		return nil
	case len(k.Shares) == 0 && len(from.Key.Shares) > 0: // it would be valid for all shares
		r.note("access key %s is not restored, because none of its shares is", k.ID)
		return nil
	}
	r.checkUser(k.UID)
	shares.SetSecret(r.Key, &k, from.Secret)
	return r.do(ctx, state.SharingCommand(state.Sharing{AddKey: &k}))
}

func (r *Restore) checkUser(uid uint32) {
	if err := r.Site.CheckUser(uid, ""); err != nil {
		r.note("the keys, secrets and schedules of %s do not work yet: %s", cmp.Or(r.people.Name(idmap.User, uid), fmt.Sprint("UID ", uid)), errs.Line(err))
	}
}
