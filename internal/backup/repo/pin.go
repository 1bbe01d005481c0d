package repo

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// pinDir has an empty object for each pinned backup, named by its ID.
	pinDir = "pins/"
	// pinGuardID names a manifest that describes no backup, and exists while there are pins. Release 0.4 knows no pins,
	// but refuses to prune a repository in which a manifest has a later format. The ID sorts first, so that release
	// still creates and restores backups.
	pinGuardID = "00010101T000000Z"
	pinGuard   = `{"unum_backup": 2, "note": "This is no backup. It keeps unum 0.4 from pruning pinned backups."}` + "\n"
)

// Pin exempts a backup from pruning. It takes no lock and only adds objects, so it works during a backup, and with a
// key that can neither delete nor overwrite.
func (r *Repository) Pin(ctx context.Context, id string) error {
	if _, err := r.selected(ctx, id); err != nil {
		return err
	}
	if err := r.addPinGuard(ctx); err != nil {
		return err
	}
	if err := r.addMissing(ctx, pinDir, id, nil); err != nil {
		return err
	}
	if err := r.addPinGuard(ctx); err != nil { // a concurrent Unpin may have removed it before it could see this pin
		return err
	}
	if err := r.awaitPrune(ctx); err != nil { // a prune that announces itself later sees the pin
		return err
	}
	ids, err := r.backups(ctx)
	if err == nil && !slices.Contains(ids, id) {
		return errs.E(errs.NotFound, "", "", "backup %s has been removed", id).WithRemedy("unum backup unpin DEST %s", id)
	}
	return err
}

// Unpin lets retention decide about a backup again. It succeeds if the backup exists and is not pinned.
func (r *Repository) Unpin(ctx context.Context, id string) error {
	if _, err := r.selected(ctx, id); err != nil {
		return err
	}
	if err := r.store.Delete(ctx, pinDir+id); err != nil {
		return err
	}
	if pins, err := r.pins(ctx); err != nil || len(pins) > 0 {
		return err
	}
	if err := r.store.Delete(ctx, manifestName(pinGuardID)); err != nil {
		return err
	}
	if pins, err := r.pins(ctx); err != nil || len(pins) == 0 {
		return err
	}
	return r.addPinGuard(ctx) // for a concurrent Pin
}

// pins returns the IDs of the pinned backups.
func (r *Repository) pins(ctx context.Context) ([]string, error) { return r.ids(ctx, pinDir, "") }

// listedOrPinned adds to listed the pinned backups whose manifests are lost, so that their loss shows and their data stays.
func (r *Repository) listedOrPinned(ctx context.Context) ([]string, error) {
	ids, err := r.listed(ctx)
	if err != nil {
		return nil, err
	}
	pins, err := r.pins(ctx)
	return slices.Compact(slices.Sorted(slices.Values(append(ids, pins...)))), err
}

func (r *Repository) addPinGuard(ctx context.Context) error {
	return r.addMissing(ctx, manifestDir, pinGuardID+".json", []byte(pinGuard))
}

// addMissing writes an object unless dir has one of that name.
func (r *Repository) addMissing(ctx context.Context, dir, name string, data []byte) error {
	names, err := r.store.List(ctx, dir)
	if _, exists := names[name]; exists || err != nil {
		return err
	}
	return r.store.Put(ctx, dir+name, data)
}

// awaitPrune returns when no prune is about to remove backups.
func (r *Repository) awaitPrune(ctx context.Context) error {
	for {
		if active, err := dest.Active(ctx, r.store, pruning); err != nil || len(active) == 0 {
			return err
		}
		r.progress.Notef("waiting for a running prune")
	}
}

func errPinned(id string) error {
	return errs.E(errs.Busy, "", "", "backup %s is pinned", id).WithRemedy("unum backup unpin DEST %s", id)
}
