package block

import (
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// followPages is how many pages a node reads of one volume before other volumes get their turn.
const followPages = 16

// follow reads a volume's journal and compares the buckets that it owes. The volume stays requested if there is more
// to do. Calls for one volume must not overlap.
func (j *Journals) follow(ctx context.Context, v ids.Volume) error {
	for range followPages {
		if _, err := j.adoptPlacement(); err != nil {
			return err
		}
		if j.cfg.Volumes.Deleted(v) {
			return j.abandon(ctx, v)
		}
		j.mu.Lock()
		f, place, epoch := j.volume(v), j.place.Load(), j.epoch
		at, asked := f.at, f.asked
		held, known := j.held[place.Class(v)]
		if !known {
			held = claims.Held(place, j.cfg.Self, v)
			j.held[place.Class(v)] = held
		}
		j.mu.Unlock()

		before := at
		if j.comparisonDue(at) {
			routine := at.Routine || len(at.Owed) == 0
			at.Owe(claims.AllBuckets())
			at.Routine, at.Compared = routine, time.Now().Unix()
		}
		q, noSpace := at.Query(held), error(nil)
		if len(q.List) > 0 {
			if noSpace = j.ledger.checkSpace(); noSpace != nil { // the journal is still read, because its releases free space
				q.List = nil
			}
		}
		page, err := claims.Page{Cursor: at.Cursor}, error(nil)
		if len(held) > 0 { // otherwise the node only has to queue its claims
			page, err = j.readVolume(ctx, v, q)
		}
		if errs.Has(err, errs.NotFound) && !j.cfg.Volumes.Deleted(v) { // it references nothing, but keeps its claims
			j.mu.Lock()
			defer j.mu.Unlock()
			if f.served = asked; f.asked == asked {
				delete(j.todo, v)
			}
			return nil
		} else if err != nil {
			return err
		}
		if err := j.applyChanges(place, v, &page); err != nil {
			return err
		}
		paused := noSpace != nil && page.Lists()
		if paused {
			page.More = true // only the cursor advances
		} else if page.Lists() && len(at.Owed) > 0 {
			if err := j.compare(ctx, place, v, at.Owed, q.From, &page); err != nil {
				return err
			}
		}
		more := at.Advance(&page)
		if at.Compared == 0 && at.Cursor != 0 { // at a random time, so that the nodes do not compare all at once
			at.Compared = time.Now().Add(-rand.N(j.times.compare / 2)).Unix()
		}

		j.saving.Lock()
		j.mu.Lock()
		current := j.epoch == epoch // otherwise the page was filtered for other duties
		if current {
			f.at = at
		}
		if current && (!more || at.Routine && !page.More) {
			f.served = asked
		}
		if current && !more && f.asked == asked {
			delete(j.todo, v)
		}
		j.mu.Unlock()
		if current && !reflect.DeepEqual(at, before) {
			err = j.cfg.Claims.SavePosition(v, &at)
		}
		j.saving.Unlock()
		if err == nil && paused {
			err = noSpace
		}
		if err != nil || current && !more {
			return err
		}
	}
	return nil
}

// comparisonDue reports whether it is time to correct whatever the journal and the claims may have got wrong.
func (j *Journals) comparisonDue(at claims.Position) bool {
	return at.Compared != 0 && time.Since(time.Unix(at.Compared, 0)).Abs() >= j.times.compare
}

// applyChanges records a page of a volume's journal.
func (j *Journals) applyChanges(place *placement.Map, v ids.Volume, page *claims.Page) error {
	added := j.assigned(place, v, page.Added)
	if place.Striped(v) && (page.Written > 0 || page.Freed > 0 || page.Reset) {
		j.recordWritten(v, added, page.Written)
	}
	if err := j.adopt(place, v, added, true); err != nil {
		return err
	}
	if err := j.queueUnreferenced(v, page.Released); err != nil {
		return err
	}
	j.schedule.recordFreed(v, page.Freed)
	return nil
}

// assigned removes the names for which this node has no duty.
func (j *Journals) assigned(place *placement.Map, v ids.Volume, names []ids.BlockName) []ids.BlockName {
	return slices.DeleteFunc(names, func(name ids.BlockName) bool {
		d := claims.DutyOf(place, j.cfg.Self, v, name)
		return !d.Holds && !d.Copy
	})
}

// adopt claims the local pieces of referenced blocks, and hands the missing ones to repair. The shard of a new block
// is left to conversion if there is a local copy.
func (j *Journals) adopt(place *placement.Map, v ids.Volume, names []ids.BlockName, fresh bool) error {
	lacking := make([]bool, len(names))
	err := j.ledger.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		stored, err := piecesBy(j.cfg.Local, j.ledger.protect, r.Name)
		r.Referenced(v, claims.DutyOf(place, j.cfg.Self, v, r.Name), stored, now)
		lacking[i] = slices.ContainsFunc(r.Of(v), func(cl claims.Claim) bool { return cl.Wanted }) && !(fresh && slices.Contains(stored, erasure.Kind{}))
		return err
	})
	if err != nil {
		return err
	}
	due := time.Now().Add(j.times.settle)
	for i, name := range names {
		if lacking[i] {
			j.list.add(entryFor(place, ref{v, name}, due))
		}
	}
	return nil
}

// queueUnreferenced queues a volume's claims on blocks that it may no longer reference.
func (j *Journals) queueUnreferenced(v ids.Volume, names []ids.BlockName) error {
	return j.ledger.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		r.Unreferenced(v, now)
		return nil
	})
}

// compare adopts the names that a page lists. It queues the volume's other claims in the owed buckets, from where the
// listing began to where it ended.
func (j *Journals) compare(ctx context.Context, place *placement.Map, v ids.Volume, owed claims.Buckets, from ids.BlockName, page *claims.Page) error {
	listed := j.assigned(place, v, page.Listed)
	if err := j.adopt(place, v, listed, false); err != nil {
		return err
	}
	for within := range owed.Ranges(from) {
		if !page.Reaches(within.First) {
			break
		}
		err := j.cfg.Claims.Each(claimdb.All, v, within, func(records []claims.Record) error {
			var others []ids.BlockName
			for _, r := range records {
				if _, found := slices.BinarySearchFunc(listed, r.Name, claims.Compare); !found && page.Reaches(r.Name) {
					others = append(others, r.Name)
				}
			}
			if err := j.queueUnreferenced(v, others); err != nil {
				return err
			}
			if len(others) > 0 {
				j.schedule.hurry(v)
			}
			if !page.Reaches(records[len(records)-1].Name) {
				return errEnough
			}
			return context.Cause(ctx)
		})
		if err != nil && err != errEnough {
			return err
		}
	}
	if place.Striped(v) {
		j.recordWritten(v, nil, 0)
	}
	return nil
}

// abandon queues all claims of a deleted volume, and stops following it.
func (j *Journals) abandon(ctx context.Context, v ids.Volume) error {
	if err := j.compare(ctx, j.cfg.Placement(), v, claims.AllBuckets(), ids.BlockName{}, &claims.Page{}); err != nil {
		return err
	}
	j.saving.Lock()
	defer j.saving.Unlock()
	j.mu.Lock()
	delete(j.volumes, v)
	delete(j.todo, v)
	j.mu.Unlock()
	return j.cfg.Claims.SavePosition(v, nil)
}
