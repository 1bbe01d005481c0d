package repo

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

// Readers and Prune each announce themselves before they look for the other, so at least one sees the other. The
// activity of a reader of one backup is that backup's ID.
const (
	readingAll = "all"
	pruning    = "prune"
)

// protect keeps Prune from removing a backup, or readingAll, until release is called. The caller must look for the
// backup afterwards. On a destination that accepts no writes, it only warns.
func (r *Repository) protect(ctx context.Context, id string) (release func(), err error) {
	if r.protected == id { // a restore verifies its backup
		return func() {}, nil
	}
	announce := dest.Announce
	if r.appendOnly {
		announce = dest.Reserve
	}
	end, err := announce(ctx, r.store, id)
	r.protected, release = id, func() { r.protected = ""; end() }
	if err != nil {
		r.progress.Notef("the backup cannot be marked as in use, so do not prune the destination meanwhile: %v", err)
		return release, nil
	}
	if err := r.awaitPrune(ctx); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// inUse returns those of the backups that are being read. Class Busy: the user has asked to remove one of them,
// or has just pinned one.
func (r *Repository) inUse(ctx context.Context, ids, demanded []string) (used []string, err error) {
	active := dest.Active
	if r.appendOnly {
		active = dest.Reserved
	}
	if used, err = active(ctx, r.store, append([]string{readingAll}, ids...)...); slices.Contains(used, readingAll) {
		used = slices.Clone(ids)
	}
	for _, id := range demanded {
		if slices.Contains(used, id) {
			return nil, errs.E(errs.Busy, "", "", "backup %s is being restored or verified", id).WithRemedy("wait for that command to finish")
		}
	}
	if err != nil {
		return nil, err
	}
	pins, err := r.pins(ctx) // again, because Pin takes no lock
	for _, id := range ids {
		if slices.Contains(pins, id) {
			return nil, errs.E(errs.Busy, "", "", "backup %s was pinned meanwhile", id).WithRemedy("repeat the command")
		}
	}
	return used, err
}
