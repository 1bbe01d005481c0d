package offline

import (
	"context"
	"errors"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// mergeWait is how long a program waits for the reintegration of something that both sides have changed. It sees this
// machine's version afterwards.
const mergeWait = 5 * time.Second

// revalidate calls a method of the localcopy.Revalidator before a disconnected volume answers a program. The client's
// leases cover most of these calls. The cached state will do only if the cluster is unreachable, or refuses to show its own.
func revalidate[T any](ctx context.Context, v *volume, check func(context.Context, T) error, subject T) error {
	for began := clock.Now(); v.connected.current() == nil; {
		err := v.online(ctx, func(ctx context.Context) error { return check(ctx, subject) })
		switch waited := clock.Now().Sub(began); {
		case isMiss(err):
			v.rollBack()
			return nil
		case errs.Has(err, errs.Permission), errs.Has(err, errs.Unauthorized): // the user must reach the pending changes
			return nil
		case errors.Is(err, localcopy.ErrUnmerged):
			if v.blocked() && !v.unoffered() || waited > mergeWait {
				return nil
			}
			v.urgent.Store(true)
		case !errs.Has(err, errs.Busy) || waited > opctx.Limit:
			return err
		}
		if !clock.Sleep(ctx, fetchAgain) {
			return errs.Interrupted.Err()
		}
	}
	return nil
}

// revalidateNode revalidates a node, and fetches the successor of content that this drops.
func (v *volume) revalidateNode(ctx context.Context, id ids.Inode) error {
	cached := v.local.View.Cached(id)
	err := revalidate(ctx, v, v.local.Revalidator.Node, id)
	if cached && !v.local.View.Cached(id) {
		v.fetches.add(id)
	}
	return err
}

// revalidateName does the same for a name.
func (v *volume) revalidateName(ctx context.Context, l localcopy.Link) error {
	if l.Name == "." || l.Name == ".." || v.reachable.current() == nil {
		return nil
	}
	old, err := v.local.View.Lookup(l)
	if isMiss(err) { // nothing can be created there offline without the listing
		v.fetches.add(l.Dir)
	}
	cached := v.local.View.Cached(old.Ino)
	if err := revalidate(ctx, v, v.local.Revalidator.Name, l); err != nil {
		return err
	}
	if now, err := v.local.View.Lookup(l); err == nil && cached && !v.local.View.Cached(now.Ino) {
		v.fetches.add(now.Ino)
	}
	return nil
}
