package repo

import (
	"context"
	"slices"
	"strings"
	"time"
)

// An earlier backup whose manifest is lost is not listed, but can still be restored. Its directory looks like one that
// a Prune has left which was interrupted just after deleting the manifest. Only the retention rules tell them apart: that
// Prune has removed only what they do not select.

func byID(a, b Status) int { return strings.Compare(a.ID, b.ID) }

// withUnlisted adds the unlisted backups to the listed ones, as damaged. listed is not empty, and no Prune may be running.
func (r *Repository) withUnlisted(ctx context.Context, listed []Status) ([]Status, error) {
	unlisted, err := r.unlistedAmong(ctx, listed)
	for _, id := range unlisted {
		listed = append(listed, Status{ID: id, Problem: errMissing(manifestName(id))})
	}
	slices.SortFunc(listed, byID)
	return listed, err
}

// Unlisted returns the IDs of the backups that List omits because their manifests are missing. A Prune that is running, or
// was interrupted, adds the backups that it is removing.
func (r *Repository) Unlisted(ctx context.Context) ([]string, error) {
	ids, err := r.listedOrPinned(ctx)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	listed := make([]Status, len(ids))
	for i, id := range ids {
		listed[i].ID = id
	}
	return r.unlistedAmong(ctx, listed)
}

// listForPrune adds to List the unlisted backups that the options keep or name, so that they count as damaged ones.
func (r *Repository) listForPrune(ctx context.Context, o PruneOptions) ([]Status, error) {
	all, err := r.List(ctx)
	if err != nil || len(all) == 0 {
		return all, err
	}
	unlisted, err := r.unlistedAmong(ctx, all)
	if err != nil {
		return nil, err
	}
	dated := slices.DeleteFunc(slices.Clone(all), func(b Status) bool { return b.Problem != nil || slices.Contains(o.Remove, b.ID) })
	for _, id := range unlisted {
		if t, _ := time.Parse(idLayout, id); !slices.Contains(o.Remove, id) { // ids returns only valid ones
			dated = append(dated, Status{ID: id, Manifest: &Manifest{Time: t}})
		}
	}
	slices.SortFunc(dated, byID)
	keep := map[string]bool{}
	o.Keep.keep(keep, dated, time.Local)
	for _, id := range unlisted {
		if keep[id] || o.Keep == (Retention{}) || slices.Contains(o.Remove, id) {
			all = append(all, Status{ID: id, Problem: errMissing(manifestName(id))})
		}
	}
	slices.SortFunc(all, byID)
	return all, nil
}

// unlistedAmong returns the IDs of the backups before the last listed one that have their archives, but no manifest.
func (r *Repository) unlistedAmong(ctx context.Context, listed []Status) (ids []string, _ error) {
	written, err := r.ids(ctx, dataDir, "/")
	if err != nil {
		return nil, err
	}
	for _, id := range written {
		if id > listed[len(listed)-1].ID || slices.ContainsFunc(listed, func(b Status) bool { return b.ID == id }) {
			continue
		}
		names, err := r.store.List(ctx, backupDir(id))
		if err != nil {
			return nil, err
		}
		_, finished := names[finishedName]
		_, hasContents := names[contentsName+"/"] // no other backup needs it, so a finished Prune has removed it
		if !hasContents || !finished && lastRevision(planStem, names) > 0 {
			continue
		}
		complete := true
		for _, name := range []string{contentsName, volumeName(0)} {
			objects, err := r.store.List(ctx, archiveDir(id, name))
			if err != nil {
				return nil, err
			}
			_, indexed := objects[indexName]
			complete = complete && indexed
		}
		if complete {
			ids = append(ids, id)
		}
	}
	return ids, nil
}
