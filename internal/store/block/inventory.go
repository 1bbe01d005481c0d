package block

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// smallStore is the number of pieces up to which every start takes an inventory: about a second of work. A larger
	// store has one when its disks report a change, when a write lacks space, and once in times.compare.
	smallStore = 1 << 18
	// inventoryStep is how many pieces an inventory handles between two rests: a few milliseconds of work.
	inventoryStep = 256
	// inventoryRest is how many times longer a routine inventory rests than it works.
	inventoryRest = 9
	// inventoryYield is the same while programs use the file system. The first inventory of 20 TB then takes hours.
	inventoryYield = 99
	// inventoryBusy is how long programs count as working after they were seen to.
	inventoryBusy = 10 * time.Second
	// inventoryReport is the interval at which a long inventory logs its progress.
	inventoryReport = time.Minute
)

// Inventory compares the store with the claims, without asking any volume. It finds the pieces whose claims were never
// recorded or were lost in a crash, dropped pieces that have reappeared, and claimed pieces that are gone. Its position
// is saved with the claims, so a restart repeats at most one page.
type Inventory struct {
	*env
	ledger   *Ledger
	list     *repairList
	schedule *collectSchedule
	activity *activity

	wake        chan struct{}
	small       int           // smallStore, except in tests
	asked, done atomic.Uint64 // calls of Recheck, and those that an inventory has served
	running     atomic.Bool
	forSpace    atomic.Bool // a write has lacked space in this process

	mu sync.Mutex // orders the changes of at and asked, so that progress does not erase a later request
	at claimdb.Inventory
}

func newInventory(e *env, ledger *Ledger, list *repairList, schedule *collectSchedule, activity *activity) *Inventory {
	return &Inventory{env: e, ledger: ledger, list: list, schedule: schedule, activity: activity, wake: make(chan struct{}, 1), small: smallStore}
}

// Recheck says that pieces may have vanished from the store or appeared in it. The request survives a crash. If it
// cannot be recorded, Run fails too.
func (inv *Inventory) Recheck() error {
	inv.mu.Lock()
	inv.asked.Add(1)
	inv.at = claimdb.Inventory{}
	err := inv.cfg.Claims.SaveInventory(inv.at)
	inv.mu.Unlock()
	if poke(inv.wake); err != nil {
		return err
	}
	return inv.cfg.Claims.Sync()
}

// resume continues where an earlier process has stopped.
func (inv *Inventory) resume(saved claimdb.Inventory, pieces int) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if inv.asked.Load() == 0 && pieces > inv.small {
		inv.at = saved
	}
	if inv.at.Ended == 0 && !inv.at.Unclaimed {
		inv.asked.Add(1)
	}
}

// position returns where the inventory stands, and the requests that it serves from there.
func (inv *Inventory) position() (at claimdb.Inventory, asked uint64) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.at, inv.asked.Load()
}

// requestForSpace asks for an inventory because a write lacks space, unless this process has taken one.
func (inv *Inventory) requestForSpace() {
	if !inv.forSpace.Swap(true) {
		poke(inv.wake)
	}
}

// pending reports whether pieces may be missing that no inventory has found yet.
func (inv *Inventory) pending() bool { return inv.done.Load() < inv.asked.Load() }

// underWay reports whether an inventory is being taken.
func (inv *Inventory) underWay() bool { return inv.running.Load() }

// run takes inventories when they are due, until ctx ends.
func (inv *Inventory) run(ctx context.Context) {
	taken := false
	tick := time.NewTicker(inv.times.poll)
	defer tick.Stop()
	for {
		at, _ := inv.position()
		if at.Unfinished() || inv.forSpace.Load() && !taken || time.Since(time.Unix(at.Ended, 0)).Abs() >= inv.times.compare {
			if err := inv.runOnce(ctx, true); err != nil {
				if ctx.Err() == nil && !errs.Has(err, errs.NoSpace) { // Ledger.checkSpace logs that
					inv.log.Warn("cannot compare the block store with its claims yet", "err", err)
				}
				if !clock.Sleep(ctx, inv.times.rewalk) {
					return
				}
				continue
			}
			taken = true
		}
		select {
		case <-ctx.Done():
			return
		case <-inv.wake:
		case <-tick.C:
		}
	}
}

// runOnce first finds the claimed pieces that are gone, and then the pieces without claims. It begins at the
// saved position. With paced, it rests unless somebody waits for its result.
func (inv *Inventory) runOnce(ctx context.Context, paced bool) error {
	inv.running.Store(true)
	defer inv.running.Store(false)
	r := inventoryRun{inv: inv, paced: paced, worked: time.Now(), reported: time.Now()}
	r.at, r.asked = inv.position()
	if !r.at.Unclaimed {
		if err := r.missing(ctx); err != nil {
			return err
		}
	}
	large := inv.cfg.Local.Stats().Blocks > inv.small
	if large { // pieces without claims only take space
		inv.done.Store(r.asked)
	}
	err := r.unclaimed(ctx)
	if inv.done.Store(r.asked); err == nil && large && !inv.pending() {
		inv.log.Info("block store compared with its claims")
	}
	if err != nil {
		return err
	}
	return inv.recordComplete()
}

// recordComplete records that a new database has caught up with the store, once no piece has unknown claimants.
func (inv *Inventory) recordComplete() error {
	if at, _ := inv.position(); at.Unfinished() {
		return nil
	}
	if is, err := inv.cfg.Claims.Complete(); is || err != nil {
		return err
	}
	if unknown, err := inv.cfg.Claims.Count(claimdb.Queued, claims.Unknown, 1); unknown > 0 || err != nil {
		return err
	}
	return inv.cfg.Claims.SaveComplete()
}

// inventoryRun is one process's share of an inventory.
type inventoryRun struct {
	inv   *Inventory
	paced bool
	at    claimdb.Inventory
	asked uint64

	worked, reported, busy time.Time // when it last rested and logged, and until when programs count as working
	work                   uint64    // as activity.count last returned it
}

// missing is the first step. It continues despite a new request, or a failing disk could keep it from ever ending.
func (r *inventoryRun) missing(ctx context.Context) error {
	err := r.inv.cfg.Claims.EachRecord(r.at.From, func(page []claims.Record) error {
		for step := range slices.Chunk(page, inventoryStep) {
			if err := r.inv.findLost(step); err != nil {
				return err
			}
			if err := r.rest(ctx, "missing pieces"); err != nil {
				return err
			}
		}
		r.at.From = page[len(page)-1].Name
		return r.save()
	})
	if err != nil {
		return err
	}
	r.at.Unclaimed, r.at.From = true, ids.BlockName{}
	return r.save()
}

// unclaimed is the second step. It gives way to a new request, because missing pieces matter more.
func (r *inventoryRun) unclaimed(ctx context.Context) error {
	for more := true; more; {
		pieces, err := r.inv.cfg.Local.Names(r.at.From, claims.PageSize+1)
		if err == nil {
			err = r.inv.ledger.checkSpace()
		}
		if err != nil {
			return err
		}
		more = len(pieces) > claims.PageSize
		for step := range slices.Chunk(pieces[:min(len(pieces), claims.PageSize)], inventoryStep) {
			if r.inv.asked.Load() != r.asked {
				return nil
			}
			if err := r.inv.findUnclaimed(step); err != nil {
				return err
			}
			if err := r.rest(ctx, "unclaimed pieces"); err != nil {
				return err
			}
		}
		if more {
			r.at.From = pieces[claims.PageSize]
		} else {
			r.at = claimdb.Inventory{Ended: time.Now().Unix()}
		}
		if err := r.save(); err != nil {
			return err
		}
	}
	return nil
}

// save records the position, unless a new request has reset it.
func (r *inventoryRun) save() error {
	inv := r.inv
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if inv.asked.Load() != r.asked {
		return nil
	}
	inv.at = r.at
	return r.inv.cfg.Claims.SaveInventory(r.at)
}

// rest logs the progress, and leaves time to others.
func (r *inventoryRun) rest(ctx context.Context, step string) error {
	inv, now := r.inv, time.Now()
	if now.Sub(r.reported) >= inventoryReport {
		inv.log.Info("comparing the block store with its claims", "step", step, "percent", int(r.at.From[0])*100/256)
		r.reported = now
	}
	if work := inv.activity.count(); work != r.work {
		r.work, r.busy = work, now.Add(inventoryBusy)
	}
	times := time.Duration(inventoryRest)
	if now.Before(r.busy) {
		times = inventoryYield
	}
	if r.paced && !inv.pending() && !inv.schedule.urgent() {
		clock.Sleep(ctx, min(times*now.Sub(r.worked), longestRest))
	}
	r.worked = time.Now()
	return context.Cause(ctx)
}

// findLost makes the volumes want those of their claimed pieces that are not stored.
func (inv *Inventory) findLost(page []claims.Record) error {
	var gone []ids.BlockName
	for _, r := range page {
		if slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted == inv.cfg.Local.Has(cl.Kind.Name(r.Name)) }) {
			gone = append(gone, r.Name)
		}
	}
	if len(gone) == 0 {
		return nil
	}
	defer inv.list.requestWalk() // which also finds the wanted pieces that are back
	place := inv.cfg.Placement()
	return inv.ledger.update(gone, func(_ int, r *claims.Record, now claims.Stamp) error {
		for _, cl := range r.Claims {
			if stored, err := inv.cfg.Local.Lookup(cl.Kind.Name(r.Name)); err != nil {
				return err
			} else if !stored && cl.Volume == claims.Local {
				inv.list.add(entryFor(place, ref{cl.Volume, r.Name}, time.Now()))
			} else if !stored {
				r.Lost(cl.Kind, inv.dutiesOf(place, r.Name), now)
			}
		}
		return nil
	})
}

// findUnclaimed lets claims.Unknown claim the pieces that have no claim.
func (inv *Inventory) findUnclaimed(pieces []segment.Name) error {
	names := make([]ids.BlockName, len(pieces))
	for i, piece := range pieces {
		names[i], _ = blockOf(piece)
	}
	found := false
	err := inv.ledger.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if _, k := blockOf(pieces[i]); !r.Claimed(k) && inv.cfg.Local.Has(pieces[i]) {
			r.Found(k, now)
			found = true
		}
		return nil
	})
	if err == nil && found {
		inv.schedule.hurry(claims.Unknown)
	}
	return err
}
