package repo

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

// PruneOptions say what Prune removes.
type PruneOptions struct {
	Keep       Retention // the zero value keeps everything
	Remove     []string  // IDs of backups to remove regardless of Keep; none may be pinned
	Unfinished bool      // discard an interrupted backup
	DryRun     bool
	// MinAge keeps the backups that an append-only repository has received within this time, unless Remove names them.
	MinAge time.Duration
	// NeedsMinAge refuses a repository that is not append-only, where MinAge has no effect.
	NeedsMinAge bool
}

// Prune removes backups, and then all archives that no remaining backup needs. It returns the removed IDs.
// Backups that are being read stay, which a dry run does not foresee.
func (r *Repository) Prune(ctx context.Context, o PruneOptions) (removed []string, err error) {
	if _, err := r.backups(ctx); err != nil { // Lock would create the directory
		return nil, err
	}
	var lock dest.Lock
	if !o.DryRun {
		if lock, err = r.store.Lock(ctx); err != nil {
			return nil, err
		}
		defer lock.Close()
	}
	if err := r.detectMode(ctx); err != nil {
		return nil, err
	}
	if o.NeedsMinAge && !r.appendOnly {
		return nil, errs.E(errs.Invalid, "", "", "it is not append-only, so --min-age would keep nothing").WithRemedy("select the backups with --keep flags alone")
	}
	all, err := r.listForPrune(ctx, o)
	if err != nil {
		return nil, err
	}
	wasAppendOnly := r.appendOnly
	spareAfter := "" // later directories may belong to a running backup
	if r.appendOnly && !o.endsTurn(all) {
		spareAfter = latestReadable(all)
	} else if r.appendOnly && !o.DryRun {
		if _, _, err := o.choose(all); err != nil { // a refused command must not stop a backup
			return nil, err
		}
		turn, err := dest.TakeOver(ctx, r.store)
		if err != nil {
			return nil, err
		}
		lock = bothLocks{lock, turn}
		if all, err = r.listForPrune(ctx, o); err != nil {
			return nil, err
		}
	}
	kept, removed, err := o.choose(all)
	if err == nil && r.appendOnly {
		kept, removed, err = r.spareFromForgery(ctx, o, all, removed)
	}
	if err != nil || o.DryRun {
		return removed, err
	}
	admitReaders := func() {}
	if len(removed) > 0 {
		// A full destination must be pruned even if it refuses this. Readers that have begun are safe without it.
		admitReaders, _ = dest.Announce(ctx, r.store, pruning)
		defer admitReaders()
		used, err := r.inUse(ctx, removed, o.Remove)
		if err != nil {
			return nil, err
		}
		for _, b := range all {
			if slices.Contains(used, b.ID) {
				r.progress.Notef("backup %s stays until the next prune, because it is being restored or verified", b.ID)
				kept, removed = append(kept, b.Manifest), slices.DeleteFunc(removed, func(id string) bool { return id == b.ID })
			}
		}
	}
	unfinished, err := r.Unfinished(ctx)
	if err != nil {
		return nil, err
	}
	var garbage []string // in the order of deletion
	if unfinished != nil && !o.Unfinished {
		kept = append(kept, unfinished)
	} else if unfinished != nil {
		garbage = append(garbage, backupDir(unfinished.ID))
	}
	if !r.appendOnly && (unfinished == nil || o.Unfinished) {
		garbage = append(garbage, unfinishedName)
	}
	for _, id := range removed { // while that index exists, Open takes the backup for one whose manifest is lost
		garbage = append(garbage, manifestName(id), archiveDir(id, contentsName)+indexName)
	}
	unneeded, err := r.unneeded(ctx, kept)
	if err != nil {
		return nil, err
	}
	if err := r.detectMode(ctx); err != nil {
		return nil, err
	} else if r.appendOnly != wasAppendOnly { // the backup that changed the mode has ignored the lock, and may be among unneeded
		return nil, errs.E(errs.Busy, "", "", "the repository has become append-only meanwhile").WithRemedy("repeat the command")
	}
	unneeded = slices.DeleteFunc(unneeded, func(name string) bool {
		id, rest, _ := strings.Cut(strings.TrimPrefix(name, dataDir), "/")
		// The plan of an unfinished backup is needed to resume it, and finishedName to notice a lost manifest.
		return spareAfter != "" && id > spareAfter || rest == finishedName || unfinished != nil && id == unfinished.ID && revisionNumber(planStem, rest) > 0
	})
	for i, name := range append(garbage, unneeded...) {
		if i == len(garbage) { // the manifests are gone
			admitReaders()
		}
		if err := lock.Check(ctx); err != nil {
			return nil, err
		}
		if err := r.removeAll(ctx, name); err != nil {
			return nil, err
		}
	}
	if len(removed)+len(unneeded) > 0 && r.store.KeepsDeleted() {
		r.progress.Notef("the bucket keeps the versions of deleted objects, so pruning frees no space unless a lifecycle rule expires noncurrent versions and delete markers")
	}
	if r.appendOnly {
		err = dest.Tidy(ctx, r.store)
	}
	return removed, err
}

// choose divides the backups. A damaged backup never takes the place of an intact one.
func (o PruneOptions) choose(all []Status) (kept []*Manifest, removed []string, err error) {
	for _, id := range o.Remove {
		if !slices.ContainsFunc(all, func(b Status) bool { return b.ID == id }) {
			return nil, nil, errs.E(errs.NotFound, "", "", "there is no backup %q", id).WithRemedy("unum backup list DEST")
		}
	}
	if len(all) == 0 && !o.Unfinished { // the manifests may be lost, and the archives all that is left
		return nil, nil, errs.E(errs.NotFound, "", "", "the repository has no finished backup")
	}
	var candidates, intact []Status
	for _, b := range all {
		if slices.Contains(o.Remove, b.ID) {
			if b.Pinned {
				return nil, nil, errPinned(b.ID)
			}
			continue
		}
		if b.Manifest == nil {
			return nil, nil, errs.E(errs.Corrupt, "", "", "%w, so the data that this backup needs is unknown", b.Problem).
				WithRemedy("replace the file with a copy, or give the backup up: unum backup prune DEST --backup %s", b.ID)
		}
		if candidates = append(candidates, b); b.Problem == nil {
			intact = append(intact, b)
		}
	}
	if len(intact) == 0 && slices.ContainsFunc(all, func(b Status) bool { return b.Problem == nil }) {
		return nil, nil, errs.E(errs.Invalid, "", "", "no intact backup would remain").WithRemedy("create a new backup first")
	}
	keep := map[string]bool{}
	if o.Keep == (Retention{}) {
		o.Keep.Last = uint(len(all))
	}
	o.Keep.keep(keep, candidates, time.Local)
	o.Keep.keep(keep, intact, time.Local)
	for i := 1; i < len(intact); i++ { // the cluster that adopted the repository may not have been restored from it
		if intact[i-1].Manifest.Cluster != intact[i].Manifest.Cluster {
			keep[intact[i-1].ID] = true
		}
	}
	for _, b := range candidates {
		keep[b.ID] = keep[b.ID] || b.Pinned
	}
	keepSkipped(keep, candidates)
	for _, b := range all {
		if keep[b.ID] {
			kept = append(kept, b.Manifest)
		} else {
			removed = append(removed, b.ID)
		}
	}
	return kept, removed, nil
}

// keepSkipped adds the last backups of each volume that a kept backup has skipped, back to an intact one.
func keepSkipped(keep map[string]bool, backups []Status) {
	type volume struct {
		cluster string
		number  uint32
	}
	wanted := map[volume]bool{}
	for _, b := range slices.Backward(backups) {
		m := b.Manifest
		for _, c := range m.Chains {
			if v := (volume{m.Cluster, c.Number}); wanted[v] {
				keep[b.ID], wanted[v] = true, b.Problem != nil
			}
		}
		if keep[b.ID] {
			for _, number := range m.Skipped {
				wanted[volume{m.Cluster, number}] = true
			}
		}
	}
}

// unneeded returns the directories to which none of the backups refers.
func (r *Repository) unneeded(ctx context.Context, kept []*Manifest) (dirs []string, err error) {
	needed := map[string]bool{}
	for _, m := range kept {
		for _, a := range m.archives() {
			needed[a.Dir], needed[a.writer()] = true, true
		}
	}
	ids, err := r.ids(ctx, dataDir, "/")
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		dir := dataDir + id + "/"
		if !needed[id] {
			dirs = append(dirs, dir)
			continue
		}
		names, err := r.store.List(ctx, dir)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Sorted(maps.Keys(names)) {
			if !needed[dir+name] {
				dirs = append(dirs, dir+name)
			}
		}
	}
	return dirs, nil
}

// removeAll deletes an object, or a directory with its objects. It leaves files that no backup
// would have written, because a symbolic link may lead out of the repository.
func (r *Repository) removeAll(ctx context.Context, name string) error {
	if strings.HasSuffix(name, "/") {
		names, err := r.store.List(ctx, name)
		if err != nil {
			return err
		}
		for _, n := range slices.Backward(slices.Sorted(maps.Keys(names))) { // the index first
			if !ownName(n) {
				continue
			}
			if err := r.removeAll(ctx, name+n); err != nil {
				return err
			}
		}
	}
	if err := r.store.Delete(ctx, name); !errs.Has(err, errs.NotEmpty) {
		return err
	}
	return nil
}

// ownName reports whether a name below a backup's directory is that of an archive, an object or its temporary file.
func ownName(name string) bool {
	if dir, ok := strings.CutSuffix(name, "/"); ok {
		return dir == contentsName || dir == definitionsName || strings.HasPrefix(dir, "volume-")
	}
	if name == finishedName || revisionNumber(planStem, name) > 0 {
		return true
	}
	name = strings.TrimSuffix(strings.TrimPrefix(name, "."), ".tmp")
	return name == indexName || name == damagedName || new(part).UnmarshalText([]byte(strings.TrimSuffix(name, copySuffix))) == nil
}
