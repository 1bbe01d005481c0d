package block

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// A collection gives back the blocks that nothing names. Each node does it for its own disk:
//
//  1. From here on the store notes which blocks are put or named. Those stay.
//  2. All others were put before. Config.Settled waits until whoever put them has named them in
//     the metadata that this node has, or cannot do so any more.
//  3. What the metadata does not name now, and this node does not need for itself, is forgotten.
//     So is what others are to keep, by the placement, when each of them has said that it does.
//     That includes copies that a stripe replaces, and shards that copies or another stripe replace.

const (
	// collectBytes is how much must have been removed from files before a collection is
	// worth a look at all names in the metadata; less than that waits for times.later.
	collectBytes = 16 << 20
	// scarceBytes is how much room is so little that nothing waits for that.
	scarceBytes = 512 << 20
	// collectPart is the part of the time that collections may take, as 1 of so many.
	collectPart = 10
	// thoroughPart: a collection that drops 1/thoroughPart of the store is worth a thorough cleaning.
	thoroughPart = 16
	// reclaimBytes is how much must have been removed for a write that lacks space to wait for a collection.
	reclaimBytes = 1 << 20
	// reclaimPoll is how often such a write checks whether it can continue.
	reclaimPoll = 50 * time.Millisecond
)

// Freed says that so many bytes of files are gone: there may be blocks that nothing names.
func (c *Client) Freed(bytes uint64) { c.freed.Add(bytes) }

// Reclaim has the garbage that exists now collected without delay. It returns when that is done, when enough
// reports true, or when ctx ends; at once if there is hardly any garbage.
func (c *Client) Reclaim(ctx context.Context, enough func() bool) {
	c.waiters.Add(1)
	defer c.waiters.Add(-1)
	last := (c.rounds.Load() + 3) &^ 1 // the end of the first collection that begins from now on
	for !enough() {
		freed := c.freed.Load() // first: a collection begins before it resets this
		if round := c.rounds.Load(); round >= last || round%2 == 0 && freed < reclaimBytes {
			return
		}
		if !clock.Sleep(ctx, reclaimPoll) {
			return
		}
	}
}

// Urgent reports whether a write waits for a collection.
func (c *Client) Urgent() bool { return c.waiters.Load() > 0 }

// Collected returns when the last successful collection began; 0 if there was none.
func (c *Client) Collected() clock.Instant { return clock.Instant(c.swept.Load()) }

// collects gives blocks back whenever that is worth it, until ctx ends.
func (c *Client) collects(ctx context.Context) {
	if c.cfg.Settled == nil {
		return
	}
	c.freed.Store(collectBytes) // what an earlier process has forgotten is there again
	last, took, pause := time.Now(), time.Duration(0), c.times.collect
	retries := backoff.New(min(2*pause, c.times.later), c.times.later)
	tick := time.NewTicker(c.times.tick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		since := time.Since(last)
		if time.Since(c.spared.checked) >= min(since/sparedPart, c.times.again) {
			c.Freed(c.spared.release(c.cfg.Kept))
		}
		if since >= c.times.again && c.surplus.Load() > 0 && c.allAlive() { // a dead node cannot confirm its copies
			c.Freed(c.surplus.Swap(0))
		}
		freed := c.freed.Load()
		if since >= c.times.again && c.again.Swap(false) {
			freed = collectBytes
			c.freed.Store(freed)
		}
		early := freed == 0 || since < pause || since < collectPart*took && !c.scarce() || freed < collectBytes && since < c.times.later && !c.scarce()
		if early && !(c.Urgent() && freed >= reclaimBytes) {
			continue
		}
		c.rounds.Add(1)
		c.freed.Add(-freed)
		last = time.Now()
		began := clock.Now()
		if err := c.collect(ctx, &took); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot collect unreferenced blocks yet", "err", err)
			c.freed.Add(freed)
			pause = retries.Next()
		} else {
			c.swept.Store(int64(began))
			pause = c.times.collect
			retries.Reset()
		}
		c.rounds.Add(1)
	}
}

// allAlive reports whether every node of the placement is alive.
func (c *Client) allAlive() bool {
	return !slices.ContainsFunc(c.cfg.Placement().Keepers(), func(n ids.Node) bool { return !c.alive(n) })
}

// scarce reports whether the disk has so little room that a small part of it counts.
func (c *Client) scarce() bool {
	free, err := c.cfg.Local.Free()
	return err == nil && free < scarceBytes
}

// collect is one collection. took is set to how long it was at work.
func (c *Client) collect(ctx context.Context, took *time.Duration) error {
	sweep, number := c.cfg.Local.Sweep(), c.repair.begin()
	repaired := c.count.repairedBytes.Load()
	named, err := c.named(ctx, took)
	began := time.Now()
	if err != nil {
		named = func(segment.Name) bool { return true }
	}
	blocks, bytes := sweep.Drop(named)
	if err != nil {
		return err
	}
	c.repair.useless(number, named)
	c.repair.mended.Add(c.shards.resolve(func(n segment.Name) bool { return !named(n) }))
	// What repair has brought meanwhile stays, though nothing may name it: after a power loss the log
	// names removed files once more. The next collection looks at it.
	c.Freed(c.count.repairedBytes.Load() - repaired)
	*took += time.Since(began) // cleaning rests by itself
	clean := c.cfg.Local.Clean
	if c.cfg.Placement().Widest() > 0 && bytes*thoroughPart >= c.cfg.Local.Stats().Bytes { // dropped copies are interleaved with the new shards
		clean = c.cfg.Local.CleanThoroughly
	}
	freed, err := clean(ctx)
	c.count.collected.Add(uint64(bytes))
	if blocks > 0 {
		c.log.Info("unreferenced blocks collected", "blocks", blocks, "bytes", bytes, "disk_bytes", freed)
	}
	return err
}

// named returns what tells of the blocks that were put before the call whether they are needed.
// Of some that are not it says so too.
func (c *Client) named(ctx context.Context, took *time.Duration) (func(segment.Name) bool, error) {
	installs := c.installs.Load()
	if err := c.cfg.Settled(ctx); err != nil {
		return nil, err
	}
	began := time.Now()
	defer func() { *took = time.Since(began) }()
	f := newFilter(c.cfg.Local.Stats().Blocks)
	place, kinds := c.cfg.Placement(), c.shards.kinds()
	var spare []ids.BlockName // here, and others' to keep, all of one volume
	var of ids.Volume
	sure, own := true, map[ids.BlockName]bool{}
	settle := func() {
		if place.Striped(of) { // or a write lease would keep the copies of an idle file; Keep protects its blocks itself
			for _, n := range spare {
				delete(own, n)
			}
		}
		for _, n := range c.unsure(ctx, place, of, spare) {
			f.add(n)
			for _, k := range kinds {
				f.add(k.Name(n))
			}
			sure = sure && place.Striped(of) && !c.completable(place.Stripe(of, n)) // else a scan asks for the next collection
		}
		spare = spare[:0]
	}
	// First what this node needs for itself: what was lost meanwhile is in one of the two.
	if c.cfg.Kept != nil {
		if err := c.cfg.Kept(func(n ids.BlockName) bool { own[n] = true; return ctx.Err() == nil }); err != nil {
			return nil, err
		}
	}
	err := c.cfg.Walk(func(v ids.Volume, n ids.BlockName) bool {
		if v != of {
			settle()
			of = v
		}
		if k, keeps := c.target(place, v, n); keeps {
			f.add(k.Name(n))
		}
		if place.Striped(v) {
			if _, listed := c.repair.lists(stripedKey(v, n)); listed {
				f.add(stripedKey(v, n))
			}
		}
		if !slices.ContainsFunc(c.surplusOf(place, v, n), func(k erasure.Kind) bool { return !f.has(k.Name(n)) }) { // others' names would only fill the filter
			return ctx.Err() == nil
		}
		if spare = append(spare, n); len(spare) == maxHas {
			settle()
		}
		return ctx.Err() == nil
	})
	if err != nil {
		return nil, err
	}
	settle()
	if !sure { // they may be on their way
		c.again.Store(true)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if c.installs.Load() != installs || c.cfg.Placement() != place { // names have come of which nobody was told
		return nil, errs.E(errs.Busy, "collect blocks", "", "the metadata was replaced during the collection")
	}
	c.spared.sizes = map[ids.BlockName]uint32{}
	for n := range own {
		for _, k := range c.pieces(n) {
			if size := c.cfg.Local.Size(k.Name(n)); size > 0 && !f.has(k.Name(n)) {
				c.spared.sizes[n] += size
			}
			f.add(k.Name(n))
		}
		f.add(n)
	}
	return func(n segment.Name) bool {
		if k := erasure.KindOf(n); k.Form != 0 && !slices.Contains(kinds, k) { // the walk has not looked for this kind
			c.shards.add(k)
			return true
		}
		return f.has(n)
	}, nil
}

// target returns the piece of a volume's block that this node keeps permanently, if there is one.
func (c *Client) target(place *placement.Map, v ids.Volume, name ids.BlockName) (k erasure.Kind, keeps bool) {
	if s := place.Stripe(v, name); s.Form != 0 {
		return s.Kind(c.cfg.Self), s.Holds(c.cfg.Self)
	}
	return erasure.Kind{}, place.Keeps(c.cfg.Self, v, name)
}

// surplusOf lists the local pieces of a volume's block other than the target.
func (c *Client) surplusOf(place *placement.Map, v ids.Volume, name ids.BlockName) []erasure.Kind {
	target, keeps := c.target(place, v, name)
	return slices.DeleteFunc(c.pieces(name), func(k erasure.Kind) bool { return keeps && k == target })
}

// unsure returns those blocks of a volume that not every node has that is to keep them. Such a node says so only if
// it knows of that, and gives none up afterwards without asking in its turn: so one never counts
// on another that counts on it.
func (c *Client) unsure(ctx context.Context, place *placement.Map, v ids.Volume, names []ids.BlockName) []ids.BlockName {
	if place.Striped(v) {
		return c.unconfirmed(ctx, place, v, names)
	}
	ask := map[ids.Node][]int{}
	lacks := make([]bool, len(names))
	for i, n := range names {
		keepers := place.Of(v, n)
		lacks[i] = len(keepers) == 0 // a placement without nodes: nobody would have it
		for _, p := range keepers {
			ask[p] = append(ask[p], i)
		}
	}
	for p, is := range ask {
		has, err := c.has(ctx, p, v, pick(names, is))
		for k, i := range is {
			lacks[i] = lacks[i] || err != nil || !has[k]
		}
	}
	var out []ids.BlockName
	for i, n := range names {
		if lacks[i] {
			out = append(out, n)
		}
	}
	return out
}

// filter remembers names, in two bytes each. It may take one for another: one that was not
// added in a hundred, and another one each time.
type filter struct {
	bits []uint64
	at   int // where in a name it looks, for names are hashes
}

func newFilter(names int) *filter {
	return &filter{bits: make([]uint64, names/4+1024+rand.IntN(64)), at: rand.IntN(erasure.HashBytes - 15)}
}

func (f *filter) places(n *ids.BlockName) (a, b uint64) {
	size := uint64(len(f.bits)) * 64
	return binary.LittleEndian.Uint64(n[f.at:]) % size, binary.LittleEndian.Uint64(n[f.at+8:]) % size
}

func (f *filter) add(n ids.BlockName) {
	a, b := f.places(&n)
	f.bits[a/64] |= 1 << (a % 64)
	f.bits[b/64] |= 1 << (b % 64)
}

func (f *filter) has(n segment.Name) bool {
	a, b := f.places((*ids.BlockName)(&n))
	return f.bits[a/64]>>(a%64)&1 == 1 && f.bits[b/64]>>(b%64)&1 == 1
}
