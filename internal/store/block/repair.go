package block

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/placement"
)

const (
	// maxWanted bounds the names repair remembers, about 10 MB; when there are
	// more a walk finds them again.
	maxWanted = 1 << 16
	// walkPart is the part of the time that walks may take, as 1 of so many.
	walkPart = 20
	// repairers is how many pieces are fetched at a time for each disk; see repair_throttle.go.
	repairers = 4
	// maxRepairers bounds that for a node with many disks, and so the memory for blocks in transit: 32 MiB.
	maxRepairers = 32
)

// repairer fetches the pieces on the repair list, the most endangered first, and refills the list from the claims.
type repairer struct {
	*env
	local    *localStore
	ledger   *Ledger
	list     *repairList
	schedule *collectSchedule
	census   *census
	maker    *pieceMaker
	journals *Journals
	throttle *throttle

	least int // no missing block outside the list has fewer copies; only the goroutine that walks uses it
}

// runRanking ranks the entries that are due and hands them to runFetches, until ctx ends.
func (rp *repairer) runRanking(ctx context.Context) {
	for ctx.Err() == nil {
		due, wait := rp.list.popDue(time.Now())
		if len(due) > 0 {
			rp.rank(ctx, due)
			continue
		}
		rp.list.awaitDue(ctx, wait)
	}
}

// runFetches fetches one block after the other, the most endangered first, until ctx ends.
func (rp *repairer) runFetches(ctx context.Context) {
	for ctx.Err() == nil {
		w, last := rp.list.popReady()
		switch {
		case w == nil:
			rp.list.awaitReady(ctx)
		case !rp.lacks(w):
			rp.finish(w, false, nil)
		case rp.waitsForSpace(ctx, w):
			rp.list.putBack(w)
			clock.Sleep(ctx, rp.times.tick)
		case last || rp.throttle.awaitTurn(ctx):
			began := time.Now()
			lost, err := rp.repairPiece(ctx, w)
			if err == nil {
				rp.throttle.recordFetch(time.Since(began))
			}
			rp.finish(w, lost, err)
		}
	}
}

// repairPiece fetches the copy or rebuilds the shard that an entry needs. lost says that too few pieces exist.
func (rp *repairer) repairPiece(ctx context.Context, w *repairEntry) (lost bool, err error) {
	of, name, v := rp.list.describe(w)
	switch {
	case v.duty == awaitPieces:
		return v.lost, errs.E(errs.Unavailable, "repair block", short(name), "too few shards are reachable")
	case v.duty == rebuildShard && rp.local.full():
		return false, errs.E(errs.NoSpace, "repair block", short(name), "the disk is full")
	case v.duty != rebuildShard:
		return rp.maker.makeCopy(ctx, of, name)
	case !rp.local.lacksShard(v.place, of, name): // another volume needed the same shard
		return false, nil
	}
	size, lost, err := rp.maker.makeShard(ctx, of, name, v.place.Stripe(of, name).Form)
	if err == nil {
		rp.list.countRepaired(name, size)
	}
	return lost, err
}

// lacks reports whether an entry's piece is still wanted, and records for which volume. For a striped entry, only assess
// can be sure.
func (rp *repairer) lacks(w *repairEntry) bool {
	place := rp.cfg.Placement()
	record, err := rp.cfg.Claims.Get(w.block())
	if err != nil {
		return true
	}
	missing := slices.DeleteFunc(record.Claims, func(cl claims.Claim) bool {
		return place.Striped(cl.Volume) != w.striped || w.striped && cl.Volume != w.of || !rp.ledger.wantOpen(place, record.Name, cl)
	})
	if w.striped {
		return len(missing) > 0
	}
	has := rp.cfg.Local.Has(w.name)
	of := claims.Local
	if len(missing) > 0 {
		of = missing[0].Volume
	}
	own := rp.list.setVolume(w, of)
	return len(missing) > 0 || own && !has
}

// finish records the result of an attempt in the claims and on the list. lost says that no node has a good copy.
func (rp *repairer) finish(w *repairEntry, lost bool, err error) {
	if err == nil {
		err = rp.ledger.endArrivedWants(w.block())
	}
	if err == nil && rp.list.isOwn(w) {
		err = rp.ledger.pin([]ids.BlockName{w.name})
	}
	rp.list.endAttempt(w, lost, err)
}

// runWalks watches which nodes are alive, and refills the list from the wants: at the start, after a change of the
// placement or a peer's return, and when the list was full. After a peer's death, other blocks than before may be in
// the most danger. It also tells the journals and the collection schedule when a peer returns.
func (rp *repairer) runWalks(ctx context.Context) {
	up := map[ids.Node]bool{}
	for _, n := range rp.cfg.Placement().Table().Nodes {
		up[n.ID] = rp.alive(n.ID)
	}
	tick := time.NewTicker(rp.times.tick)
	defer tick.Stop()
	var was *placement.Map
	var last time.Time
	var took time.Duration // by the last walk: small ones need no pause
	stale := false         // blocks outside the list may be in more danger than those in it
	for {
		back, died, now := false, false, rp.cfg.Placement()
		for _, n := range now.Table().Nodes {
			is := rp.alive(n.ID)
			if is && !up[n.ID] {
				back = true
				rp.journals.peerReturned(n.ID)
			}
			died = died || !is && up[n.ID]
			up[n.ID] = is
		}
		if back {
			rp.list.retryNow()
			rp.schedule.peerReturned()
		}
		if now != was && was != nil {
			rp.journals.placementChanged()
		}
		if died || now != was {
			rp.recount()
			stale = true
		}
		walk, news := rp.list.beginWalk(walkState{placementChanged: now != was, peerReturned: back, stale: stale,
			allowed: slices.Contains(now.Keepers(), rp.cfg.Self) && time.Since(last) >= min(rp.times.rewalk, walkPart*took)})
		was = now
		if walk {
			if stale = false; news {
				rp.least = 0
			}
			began := time.Now()
			rp.walk(ctx)
			last = time.Now()
			took = last.Sub(began)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// recount forgets all counts of copies, because some copies may be gone. Only the goroutine that walks calls it.
func (rp *repairer) recount() {
	rp.least = 0
	rp.list.uncount()
}

// walk puts the wants on the list; of more than fit, the most endangered.
func (rp *repairer) walk(ctx context.Context) {
	place := rp.cfg.Placement()
	var found []*repairEntry
	least := noCopy + 1 // copies, of those that there was no room for
	more := func() bool { return ctx.Err() == nil && least > max(rp.least, 1) }
	admit := func() {
		least = min(least, rp.admit(ctx, found))
		found = found[:0]
	}
	err := rp.ledger.eachWanted(ctx, place, false, func(b ref) bool {
		found = append(found, entryFor(place, b, time.Time{}))
		if len(found) == CheckAtOnce {
			admit()
		}
		return more()
	})
	admit()
	if err != nil && ctx.Err() == nil {
		rp.log.Warn("cannot list the missing blocks", "err", err)
		rp.list.walkFailed()
		return
	}
	switch {
	case ctx.Err() != nil:
	case least <= noCopy: // admit has asked for another walk
		rp.least = least
	default:
		rp.least = 0
		rp.list.walkCompleted(place)
	}
}
