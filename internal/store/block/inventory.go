package block

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// smallStore is the number of pieces up to which every start takes an inventory: about a second of work. A larger
	// store has one when its disks report a change, when a write lacks space, and once in times.compare.
	smallStore = 1 << 18
	// inventoryRest is how many times longer a routine inventory rests than it works.
	inventoryRest = 9
	// inventoryDelay is how long a large store waits between the two steps of an inventory. Most follow a start or a
	// disk's failure, when catching up and repair matter more.
	inventoryDelay = time.Minute
	// inventoryReport is the interval at which a long inventory logs its progress.
	inventoryReport = 10 * time.Second
)

// inventory compares the store with the claims, without asking any volume. It finds the pieces whose claims were never
// recorded or were lost in a crash, dropped pieces that have reappeared, and claimed pieces that are gone.
type inventory struct {
	wake        chan struct{}
	asked, done atomic.Uint64 // calls of Recheck, and those that an inventory has served
	saving      sync.Mutex    // so that the end of an inventory does not erase a later request
	running     atomic.Bool
	forSpace    atomic.Bool // a write has lacked space in this process
	last        int64       // when one last ended, in Unix seconds; only Run uses it
}

// Recheck says that pieces may have vanished from the store or appeared in it. The request survives a crash. If it
// cannot be recorded, Run fails too.
func (c *Client) Recheck() error {
	inv := &c.inventory
	inv.saving.Lock()
	inv.asked.Add(1)
	err := c.cfg.Claims.SaveInventoried(0)
	inv.saving.Unlock()
	if poke(inv.wake); err != nil {
		return err
	}
	return c.cfg.Claims.Sync()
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
		pending := inv.pending()
		if pending || inv.forSpace.Load() && !taken || time.Since(time.Unix(inv.last, 0)).Abs() >= c.times.compare {
			if err := c.takeInventory(ctx, !pending); err != nil {
				if ctx.Err() == nil {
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

// takeInventory first finds the claimed pieces that are gone, and then the pieces without claims.
func (c *Client) takeInventory(ctx context.Context, routine bool) error {
	inv := &c.inventory
	inv.running.Store(true)
	defer inv.running.Store(false)
	asked := inv.asked.Load()
	worked, reported := time.Now(), time.Now()
	rest := func(step string, at ids.BlockName) error {
		if time.Since(reported) >= inventoryReport {
			c.log.Info("comparing the block store with its claims", "step", step, "percent", int(at[0])*100/256)
			reported = time.Now()
		}
		if routine && !inv.pending() && !c.urgent() {
			clock.Sleep(ctx, min(inventoryRest*time.Since(worked), longestRest))
		}
		worked = time.Now()
		return context.Cause(ctx)
	}
	err := c.cfg.Claims.EachRecord(func(page []claims.Record) error {
		if err := c.findLost(page); err != nil {
			return err
		}
		return rest("missing pieces", page[len(page)-1].Name)
	})
	if err == nil && c.cfg.Local.Stats().Blocks > smallStore { // pieces without claims only take space
		inv.done.Store(asked)
		routine = true
		for end := time.Now().Add(inventoryDelay); time.Now().Before(end) && !inv.pending() && !c.urgent(); {
			if !clock.Sleep(ctx, c.times.tick) {
				return context.Cause(ctx)
			}
		}
		worked = time.Now()
	}
	for from, more := (segment.Name{}), true; more && err == nil; {
		var pieces []segment.Name
		if pieces, err = c.cfg.Local.Names(from, claims.PageSize+1); err != nil {
			break
		}
		if more = len(pieces) > claims.PageSize; more {
			from, pieces = pieces[claims.PageSize], pieces[:claims.PageSize]
		}
		if err = c.findUnclaimed(pieces); err == nil {
			err = rest("unclaimed pieces", from)
		}
	}
	if err != nil {
		return err
	}
	inv.saving.Lock()
	defer inv.saving.Unlock()
	if inv.done.Store(asked); inv.pending() {
		return nil
	}
	inv.last = time.Now().Unix()
	return c.cfg.Claims.SaveInventoried(inv.last)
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
