package block

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// Ledger records which volumes claim the pieces on this node, and which pieces they want. Every change of a claim goes
// through it, so that the repair list and the collection schedule follow the claims.
type Ledger struct {
	*env
	list     *repairList
	schedule *collectSchedule
	spared   *spared
	damage   *damage

	dropping chan struct{} // has a token while lockDrops is held
	budget   claimBudget
	badLocal atomic.Uint64 // local pieces found damaged
}

func newLedger(e *env, list *repairList, schedule *collectSchedule, spared *spared, damage *damage) *Ledger {
	return &Ledger{env: e, list: list, schedule: schedule, spared: spared, damage: damage, dropping: make(chan struct{}, 1)}
}

// lockDrops takes the lock that a collection holds from the release of claims until it has dropped their pieces. It
// also keeps the local store to one sweep at a time.
func (lg *Ledger) lockDrops(ctx context.Context) error { return acquire(ctx, lg.dropping) }

func (lg *Ledger) unlockDrops() { <-lg.dropping }

// damagedPieces returns how many local pieces were found damaged since New.
func (lg *Ledger) damagedPieces() uint64 { return lg.badLocal.Load() }

// update changes the records of some blocks. It schedules a collection for the claims that became queued, and takes
// the wants that ended off repair's list.
func (lg *Ledger) update(names []ids.BlockName, change func(i int, r *claims.Record, now claims.Stamp) error) error {
	place, surplus := lg.cfg.Placement(), map[ids.Volume]bool{}
	err := lg.cfg.Claims.Update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		wants := slices.DeleteFunc(slices.Clone(r.Claims), func(cl claims.Claim) bool { return !cl.Wanted })
		had := len(r.Claims)
		if err := change(i, r, now); err != nil {
			return err
		}
		lg.budget.added.Add(int64(len(r.Claims) - had))
		for _, cl := range r.Claims {
			if cl.Queued && cl.Changed == now {
				surplus[cl.Volume] = surplus[cl.Volume] || cl.Volume < claims.Local && !lg.dutiesOf(place, r.Name)(cl.Volume).Keeps(cl.Kind)
			}
		}
		for _, was := range wants { // here, so that the entry of a later want stays
			if !slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted && cl.Volume == was.Volume }) {
				lg.list.unwant(stripedKey(was.Volume, r.Name))
			}
			if !slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted && cl.Kind.Form == 0 }) {
				lg.list.unwant(r.Name)
			}
		}
		return nil
	})
	if lg.cfg.Claims.Err() != nil { // the function may still be running
		return err
	}
	for v, soon := range surplus {
		if soon {
			lg.schedule.collectWithin(v, lg.times.again)
		} else {
			lg.schedule.collectWithin(v, lg.times.later)
		}
	}
	return err
}

// protect reports whether a piece is stored, and keeps it from a drop that is under way.
func (lg *Ledger) protect(piece segment.Name) (bool, error) {
	if lg.cfg.Local.Claim(piece) {
		return true, nil
	}
	has, err := lg.cfg.Local.Lookup(piece)
	return has && lg.cfg.Local.Claim(piece), err
}

// claim claims a piece for a volume before this node writes it.
func (lg *Ledger) claim(v ids.Volume, name ids.BlockName, k erasure.Kind) error {
	err := lg.update([]ids.BlockName{name}, func(_ int, r *claims.Record, now claims.Stamp) error {
		stored, unknown := lg.protect(k.Name(name))
		r.Use(v, k, stored || unknown != nil, now) // another disk may take it while one is loading
		return nil
	})
	if err != nil {
		return err
	}
	return lg.cfg.Claims.Harden()
}

// claimStored claims those of the pieces that are stored, and reports which they are. The caller may then let another node
// rely on them.
func (lg *Ledger) claimStored(v ids.Volume, names []ids.BlockName, k erasure.Kind) ([]bool, error) {
	stored := make([]bool, len(names))
	err := lg.update(names, func(i int, r *claims.Record, now claims.Stamp) (err error) {
		if stored[i], err = lg.protect(k.Name(names[i])); stored[i] {
			r.Use(v, k, true, now)
		}
		return err
	})
	if err == nil {
		err = lg.cfg.Claims.Harden()
	}
	if err != nil {
		return nil, err
	}
	return stored, nil
}

// piecesFor lists the stored pieces of blocks that a volume references, and claims those that the node could drop
// without asking that volume. A forced recovery can bring back a reference to a block that only other volumes claim.
func (lg *Ledger) piecesFor(ctx context.Context, v ids.Volume, names []ids.BlockName) ([][]erasure.Kind, error) {
	found, skipped, err := lg.claimPieces(ctx, v, names, true)
	if err == nil && skipped {
		// A collection may have released those pieces. A claim before their drop would add one of claims.Unknown, which
		// keeps them until all volumes have been asked.
		if err = lg.lockDrops(ctx); err == nil {
			found, _, err = lg.claimPieces(ctx, v, names, false)
			lg.unlockDrops()
		}
	}
	if err == nil && slices.ContainsFunc(found, func(kinds []erasure.Kind) bool { return kinds != nil }) {
		err = lg.cfg.Claims.Harden()
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

// claimPieces is piecesFor without the sync. With skip, it omits the pieces that have no claim, and reports whether there were any.
func (lg *Ledger) claimPieces(ctx context.Context, v ids.Volume, names []ids.BlockName, skip bool) (_ [][]erasure.Kind, skipped bool, err error) {
	found, full := make([][]erasure.Kind, len(names)), lg.checkSpace()
	err = lg.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		kinds, err := piecesBy(lg.cfg.Local, lg.cfg.Local.Lookup, names[i])
		for _, k := range kinds {
			if skip && !r.Claimed(k) {
				skipped = true
				continue
			}
			if !r.Protected(v, k) {
				switch stored, err := lg.protect(k.Name(names[i])); {
				case err != nil:
					return err
				case !stored:
					continue
				case full == nil:
					r.Use(v, k, true, now)
				case r.Claimed(k): // otherwise it counts as unknown
					return full
				}
			}
			found[i] = append(found[i], k)
		}
		return err
	})
	return found, skipped, err
}

// endArrivedWants ends the wants of those pieces of the blocks that have arrived.
func (lg *Ledger) endArrivedWants(names ...ids.BlockName) error {
	place := lg.cfg.Placement()
	return lg.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		for _, cl := range slices.Clone(r.Claims) {
			if !cl.Wanted {
				continue
			}
			if stored, err := lg.protect(cl.Kind.Name(r.Name)); err != nil {
				return err
			} else if stored {
				r.Arrived(cl.Kind, lg.dutiesOf(place, r.Name), now)
			}
		}
		return nil
	})
}

// wantOpen reports whether a want is still open under a placement.
func (lg *Ledger) wantOpen(place *placement.Map, name ids.BlockName, cl claims.Claim) bool {
	return cl.Wanted && claims.DutyOf(place, lg.cfg.Self, cl.Volume, name).Needs(cl.Kind) && !lg.cfg.Local.Has(cl.Kind.Name(name))
}

// eachWanted calls yield for the blocks of which this node lacks a piece, by volume and name, until it returns false.
func (lg *Ledger) eachWanted(ctx context.Context, place *placement.Map, onlyStriped bool, yield func(ref) bool) error {
	volumes, err := lg.cfg.Claims.Volumes(claimdb.Wanted)
	for _, v := range volumes {
		if err != nil || onlyStriped && !place.Striped(v) {
			continue
		}
		err = lg.cfg.Claims.Each(claimdb.Wanted, v, claimdb.Everything, func(page []claims.Record) error {
			var arrived []ids.BlockName
			for _, r := range page {
				open := false
				for _, cl := range r.Of(v) {
					if lg.wantOpen(place, r.Name, cl) {
						open = true
					} else if cl.Wanted {
						arrived = append(arrived, r.Name)
					}
				}
				if open && !yield(ref{v, r.Name}) {
					return errEnough
				}
			}
			return cmp.Or(lg.endArrivedWants(arrived...), context.Cause(ctx))
		})
	}
	if err == errEnough {
		return nil
	}
	return err
}

// errEnough ends an iteration early.
var errEnough error = errs.E(errs.Interrupted, "", "", "enough")

// endCopyWants ends the wants of copies of blocks that consist of shards, as a census under that placement has found.
func (lg *Ledger) endCopyWants(place *placement.Map, refs []ref) error {
	return lg.update(namesOf(refs), func(i int, r *claims.Record, now claims.Stamp) error {
		if lg.cfg.Placement() == place {
			r.Converted(refs[i].of, now)
		}
		return nil
	})
}

// Keep says that this node needs these blocks for itself for as long as Config.Kept names them, whatever the volumes
// reference. It fetches those of which it has no copy, while there is one anywhere.
func (lg *Ledger) Keep(names []ids.BlockName) {
	if lg.cfg.Local == nil {
		return
	}
	err := lg.pin(names)
	for _, name := range names {
		if err != nil || !lg.cfg.Local.Has(name) { // repair pins it afterwards
			lg.list.add(&repairEntry{name: name, of: claims.Local, due: time.Now(), own: true})
		}
	}
}

// pin claims the stored pieces of blocks for this node itself.
func (lg *Ledger) pin(names []ids.BlockName) error {
	return lg.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		kinds, err := piecesBy(lg.cfg.Local, lg.protect, r.Name)
		for _, k := range kinds {
			r.Use(claims.Local, k, true, now)
			lg.spared.add(ref{claims.Local, r.Name}, lg.cfg.Local.Size(k.Name(r.Name)))
		}
		return err
	})
}

// reportDamage has a piece replaced that the scrub or fsck has found damaged. If nobody needs it, it counts as mended.
func (lg *Ledger) reportDamage(piece segment.Name) {
	name, k := blockOf(piece)
	if !lg.replacePiece(name, k, 0, true) {
		lg.damage.mended.Add(1)
	}
}

// replacePiece has a damaged piece fetched again after a delay, and reports whether anybody needs it. counted says that
// the damage is among those that the scrub reports.
func (lg *Ledger) replacePiece(name ids.BlockName, k erasure.Kind, after time.Duration, counted bool) (needed bool) {
	lg.badLocal.Add(1)
	if lg.cfg.Claims == nil { // Offline
		return false
	}
	place, due := lg.cfg.Placement(), time.Now().Add(after)
	var entries []*repairEntry
	err := lg.update([]ids.BlockName{name}, func(_ int, r *claims.Record, now claims.Stamp) error {
		if k.Form == 0 { // a copy is replaced even if no volume is known to need it
			r.Found(k, now)
		}
		r.Lost(k, lg.dutiesOf(place, r.Name), now)
		for _, cl := range r.Claims {
			if cl.Kind == k && (cl.Wanted || cl.Volume == claims.Local) {
				entries = append(entries, entryFor(place, ref{cl.Volume, r.Name}, due))
			}
		}
		return nil
	})
	if err != nil { // the node stops, and checks its store when it starts again
		return true
	}
	for i, w := range entries {
		w.damaged = counted && i == 0
		lg.list.add(w)
	}
	return len(entries) > 0
}
