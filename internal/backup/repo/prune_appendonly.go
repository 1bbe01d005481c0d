package repo

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/backup/dest"
)

// Whoever has taken the cluster can add backups to an append-only repository, with any date, so that the retention
// rules would select only those. Prune therefore goes by the times at which the destination received the manifests.
const (
	// DefaultMinAge is how long an append-only repository keeps every backup. An intrusion must be noticed within it.
	DefaultMinAge = 14 * 24 * time.Hour
	// maxDuration is the longest time from a backup's date to the arrival of its manifest that Prune believes.
	maxDuration = 72 * time.Hour
	// maxSkew is how far the cluster's clock may be ahead of the destination's.
	maxSkew = time.Hour
)

// A backup that is running in an append-only repository holds no lock that Prune could wait for. It needs only the
// latest backup's archives and its own, newer directory, so Prune leaves both alone. If the user demands their removal,
// Prune ends the writer's turn instead.

// latestReadable returns the ID of the backup on which Create builds, or "".
func latestReadable(all []Status) string {
	for _, b := range slices.Backward(all) {
		if b.Manifest != nil {
			return b.ID
		}
	}
	return ""
}

// endsTurn reports whether the options demand the removal of something that a running backup may need.
func (o PruneOptions) endsTurn(all []Status) bool {
	return o.Unfinished || len(o.Remove) > 0 && slices.Max(o.Remove) >= latestReadable(all)
}

// bothLocks is lost when one of two locks is. Closing it is left to their owners.
type bothLocks struct {
	dest.Lock
	other dest.Lock
}

func (l bothLocks) Check(ctx context.Context) error {
	if err := l.Lock.Check(ctx); err != nil {
		return err
	}
	return l.other.Check(ctx)
}

// spareFromForgery returns those of the chosen backups that may also go if some backups are forged. These stay: the
// latest backup, those that arrived within o.MinAge, those whose date is doubtful, and those that the rules select
// among the rest.
func (r *Repository) spareFromForgery(ctx context.Context, o PruneOptions, all []Status, chosen []string) (kept []*Manifest, removed []string, _ error) {
	arrivals, err := r.store.Times(ctx, manifestDir)
	if err != nil {
		return nil, nil, err
	}
	keep, young := map[string]bool{}, 0
	candidates := slices.DeleteFunc(slices.Clone(all), func(b Status) bool { return slices.Contains(o.Remove, b.ID) })
	var credible []Status
	for _, b := range candidates {
		arrived, selected := arrivals[b.ID+".json"], !slices.Contains(chosen, b.ID)
		if took := arrived.Sub(b.Manifest.Time); took > maxDuration || took < -maxSkew {
			r.progress.Notef("backup %s is dated %s, but arrived on %s; it displaces no other backup, and stays until you remove it with --backup",
				b.ID, b.Manifest.Time.Local().Format(time.DateTime), arrived.Local().Format(time.DateTime))
			keep[b.ID] = true
			continue
		}
		credible, keep[b.ID] = append(credible, b), selected || b.ID == latestReadable(candidates)
		if !keep[b.ID] && time.Since(arrived) < o.MinAge {
			keep[b.ID] = true
			young++
		}
	}
	if young > 0 {
		r.progress.Notef("backups that stay only because they are younger than --min-age: %d", young)
	}
	o.Keep.keep(keep, credible, time.Local)
	o.Keep.keep(keep, slices.DeleteFunc(credible, func(b Status) bool { return b.Problem != nil }), time.Local)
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
