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

// inventory compares the store with the claims, without asking any volume. It finds the pieces whose claims were never
// recorded or were lost in a crash, dropped pieces that have reappeared, and claimed pieces that are gone. Its position
// is saved with the claims, so a restart repeats at most one page.
type inventory struct {
	wake        chan struct{}
	small       int           // smallStore, except in tests
	asked, done atomic.Uint64 // calls of Recheck, and those that an inventory has served
	running     atomic.Bool
	forSpace    atomic.Bool // a write has lacked space in this process

	mu sync.Mutex // orders the changes of at and asked, so that progress does not erase a later request
	at claimdb.Inventory
}

// Recheck says that pieces may have vanished from the store or appeared in it. The request survives a crash. If it
// cannot be recorded, Run fails too.
func (c *Client) Recheck() error {
	inv := &c.inventory
	inv.mu.Lock()
	inv.asked.Add(1)
	inv.at = claimdb.Inventory{}
	err := c.cfg.Claims.SaveInventory(inv.at)
	inv.mu.Unlock()
	if poke(inv.wake); err != nil {
		return err
	}
	return c.cfg.Claims.Sync()
}

// resume continues where an earlier process has stopped.
func (inv *inventory) resume(saved claimdb.Inventory, pieces int) {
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
func (inv *inventory) position() (at claimdb.Inventory, asked uint64) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.at, inv.asked.Load()
}

// once asks for an inventory unless this process has taken one.
func (inv *inventory) once() {
	if !inv.forSpace.Swap(true) {
		poke(inv.wake)
	}
}

// pending reports whether pieces may be missing that no inventory has found yet.
func (inv *inventory) pending() bool { return inv.done.Load() < inv.asked.Load() }

// inventories takes inventories when they are due, until ctx ends.
func (c *Client) inventories(ctx context.Context) {
	inv, taken := &c.inventory, false
	tick := time.NewTicker(c.times.poll)
	defer tick.Stop()
	for {
		at, _ := inv.position()
		if at.Unfinished() || inv.forSpace.Load() && !taken || time.Since(time.Unix(at.Ended, 0)).Abs() >= c.times.compare {
			if err := c.takeInventory(ctx, true); err != nil {
				if ctx.Err() == nil && !errs.Has(err, errs.NoSpace) { // claimSpace logs that
					c.log.Warn("cannot compare the block store with its claims yet", "err", err)
				}
				if !clock.Sleep(ctx, c.times.rewalk) {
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

// takeInventory first finds the claimed pieces that are gone, and then the pieces without claims. It begins at the
// saved position. With paced, it rests unless somebody waits for its result.
func (c *Client) takeInventory(ctx context.Context, paced bool) error {
	inv := &c.inventory
	inv.running.Store(true)
	defer inv.running.Store(false)
	r := inventoryRun{c: c, paced: paced, worked: time.Now(), reported: time.Now()}
	r.at, r.asked = inv.position()
	if !r.at.Unclaimed {
		if err := r.missing(ctx); err != nil {
			return err
		}
	}
	large := c.cfg.Local.Stats().Blocks > inv.small
	if large { // pieces without claims only take space
		inv.done.Store(r.asked)
	}
	err := r.unclaimed(ctx)
	if inv.done.Store(r.asked); err == nil && large && !inv.pending() {
		c.log.Info("block store compared with its claims")
	}
	if err != nil {
		return err
	}
	return c.noteComplete()
}

// inventoryRun is one process's share of an inventory.
type inventoryRun struct {
	c     *Client
	paced bool
	at    claimdb.Inventory
	asked uint64

	worked, reported, busy time.Time // when it last rested and logged, and until when programs count as working
	work                   uint64    // as Client.work last returned it
}

// missing is the first step. It continues despite a new request, or a failing disk could keep it from ever ending.
func (r *inventoryRun) missing(ctx context.Context) error {
	err := r.c.cfg.Claims.EachRecord(r.at.From, func(page []claims.Record) error {
		for step := range slices.Chunk(page, inventoryStep) {
			if err := r.c.findLost(step); err != nil {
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
		pieces, err := r.c.cfg.Local.Names(r.at.From, claims.PageSize+1)
		if err == nil {
			err = r.c.claimSpace()
		}
		if err != nil {
			return err
		}
		more = len(pieces) > claims.PageSize
		for step := range slices.Chunk(pieces[:min(len(pieces), claims.PageSize)], inventoryStep) {
			if r.c.inventory.asked.Load() != r.asked {
				return nil
			}
			if err := r.c.findUnclaimed(step); err != nil {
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
	inv := &r.c.inventory
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if inv.asked.Load() != r.asked {
		return nil
	}
	inv.at = r.at
	return r.c.cfg.Claims.SaveInventory(r.at)
}

// rest logs the progress, and leaves time to others.
func (r *inventoryRun) rest(ctx context.Context, step string) error {
	c, now := r.c, time.Now()
	if now.Sub(r.reported) >= inventoryReport {
		c.log.Info("comparing the block store with its claims", "step", step, "percent", int(r.at.From[0])*100/256)
		r.reported = now
	}
	if work := c.work(); work != r.work {
		r.work, r.busy = work, now.Add(inventoryBusy)
	}
	times := time.Duration(inventoryRest)
	if now.Before(r.busy) {
		times = inventoryYield
	}
	if r.paced && !c.inventory.pending() && !c.urgent() {
		clock.Sleep(ctx, min(times*now.Sub(r.worked), longestRest))
	}
	r.worked = time.Now()
	return context.Cause(ctx)
}

// findLost makes the volumes want those of their claimed pieces that are not stored.
func (c *Client) findLost(page []claims.Record) error {
	var gone []ids.BlockName
	for _, r := range page {
		if slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted == c.cfg.Local.Has(cl.Kind.Name(r.Name)) }) {
			gone = append(gone, r.Name)
		}
	}
	if len(gone) == 0 {
		return nil
	}
	defer c.repair.rewalk() // which also finds the wanted pieces that are back
	place := c.cfg.Placement()
	return c.update(gone, func(_ int, r *claims.Record, now claims.Stamp) error {
		for _, cl := range r.Claims {
			if stored, err := c.cfg.Local.Lookup(cl.Kind.Name(r.Name)); err != nil {
				return err
			} else if !stored && cl.Volume == claims.Local {
				c.list(entryFor(place, ref{cl.Volume, r.Name}, time.Now()))
			} else if !stored {
				r.Lost(cl.Kind, c.dutiesOf(place, r.Name), now)
			}
		}
		return nil
	})
}

// findUnclaimed lets claims.Unknown claim the pieces that have no claim.
func (c *Client) findUnclaimed(pieces []segment.Name) error {
	names := make([]ids.BlockName, len(pieces))
	for i, piece := range pieces {
		names[i], _ = blockOf(piece)
	}
	found := false
	err := c.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if _, k := blockOf(pieces[i]); !r.Claimed(k) && c.cfg.Local.Has(pieces[i]) {
			r.Found(k, now)
			found = true
		}
		return nil
	})
	if err == nil && found {
		c.collector.hurry(claims.Unknown)
	}
	return err
}
