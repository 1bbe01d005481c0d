package block

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// A collection judges one volume's queued claims by the rules of package claims, and drops the pieces whose last
// claim it has released. It asks no other volume.

const (
	// thoroughPart: a collection that drops 1/thoroughPart of the store is worth a thorough cleaning.
	thoroughPart = 16
	// fenceLimit bounds the wait for a volume's fence. Its leader lets collections begin some seconds apart, and may
	// change meanwhile.
	fenceLimit = 2 * time.Minute
)

// outcome sums up a collection.
type outcome struct {
	recoveries uint64 // collector.recoveries before the first question
	pages      int
	released   int
	unfenced   int             // claims that await a fence
	fenced     []ids.BlockName // their blocks, if they fit into a page
	onUnfenced func()          // if not nil, called after each page once there are any
	waiting    int             // claims that the next collection should look at soon
	blocks     int             // pieces dropped
	bytes      int64
	took       time.Duration // at work, as opposed to waiting for a fence or cleaning
}

// collect is one collection of a volume, of claims.Unknown or of claims.Local. Calls for one of them must not overlap.
func (c *Client) collect(ctx context.Context, v ids.Volume) (out outcome, err error) {
	if err := c.checkHold(); err != nil {
		return out, err
	}
	out.recoveries = c.collector.recoveries.Load()
	queued, err := c.cfg.Claims.Count(claimdb.Queued, v, 1)
	switch {
	case err != nil || queued == 0:
	case v == claims.Unknown:
		err = c.collectUnknown(ctx, &out)
	default:
		err = c.collectVolume(ctx, v, &out)
	}
	freed, failed := c.clean(ctx)
	if out.blocks > 0 {
		c.log.Info("unreferenced blocks collected", "volume", uint64(v), "blocks", out.blocks, "bytes", out.bytes, "disk_bytes", freed)
	}
	return out, errors.Join(err, failed)
}

// gone reports whether no reference can rely on a claimant's claims any more.
func (c *Client) gone(v ids.Volume) bool { return v == claims.Local || c.cfg.Volumes.Deleted(v) }

func (c *Client) collectVolume(ctx context.Context, v ids.Volume, out *outcome) error {
	fence, err := c.beginFence(ctx, v, c.cfg.Claims.Now())
	if err != nil {
		return err
	}
	ask := func(names []ids.BlockName) ([]bool, func(claims.Claim) bool, error) {
		if c.gone(v) {
			return make([]bool, len(names)), func(claims.Claim) bool { return true }, nil
		}
		a, err := c.references(ctx, v, names)
		return a.Referenced, func(cl claims.Claim) bool { return fence.Covers(cl, a.Collections) }, err
	}
	// The fence begins at the first unreferenced block, because the queue may be long with surplus pieces.
	fenced := make(chan error, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	out.onUnfenced = sync.OnceFunc(func() { wg.Go(func() { fenced <- c.awaitFence(limited, v, fence) }) })
	if err := c.judgeAll(ctx, v, ask, true, out); err != nil || out.unfenced == 0 {
		return err
	}
	if err := <-fenced; err != nil {
		return err
	}
	if out.pages == 1 || out.unfenced > claims.PageSize { // this also finds what was freed during the fence
		return c.judgeAll(ctx, v, ask, false, out)
	}
	out.fenced = slices.Compact(out.fenced) // a block has a claim for each piece
	page := make([]claims.Record, len(out.fenced))
	for i, name := range out.fenced {
		if page[i], err = c.cfg.Claims.Get(name); err != nil {
			return err
		}
	}
	return c.judge(ctx, v, page, ask, false, out)
}

func (c *Client) references(ctx context.Context, v ids.Volume, names []ids.BlockName) (claims.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, c.times.call)
	defer cancel()
	a, err := c.cfg.Volumes.References(ctx, v, names)
	if err == nil && len(a.Referenced) != len(names) {
		err = errs.E(errs.Corrupt, "ask for references", "", "%d answers for %d blocks", len(a.Referenced), len(names))
	}
	return a, err
}

// watchCollections reads a volume's collection number until done accepts it or the volume is gone. It reads again at
// once if the number has changed.
func (c *Client) watchCollections(ctx context.Context, v ids.Volume, done func(ctx context.Context, n uint64) bool) error {
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	for last, repeated := uint64(0), false; !c.gone(v); {
		a, err := c.references(ctx, v, nil)
		if err == nil && done(ctx, a.Collections) {
			break
		} else if errs.Has(err, errs.NotFound) && !c.gone(v) { // a recovery has undone its creation
			return err
		}
		if (err != nil || repeated && a.Collections == last) && !clock.Sleep(ctx, c.times.tick) {
			return errors.Join(errs.E(errs.Timeout, "collect blocks", "", "the volume has no reachable leader, or is still building its index"), err)
		}
		last, repeated = a.Collections, true
	}
	return nil
}

// beginFence returns a fence for the puts before a stamp. It is zero if the volume is gone.
func (c *Client) beginFence(ctx context.Context, v ids.Volume, began claims.Stamp) (fence claims.Fence, err error) {
	err = c.watchCollections(ctx, v, func(_ context.Context, n uint64) bool {
		fence = claims.NewFence(began, n)
		return true
	})
	return fence, err
}

// awaitFence advances a volume's collection number to a fence.
func (c *Client) awaitFence(ctx context.Context, v ids.Volume, fence claims.Fence) error {
	return c.watchCollections(ctx, v, func(ctx context.Context, n uint64) bool {
		if n >= fence.Until {
			return true
		}
		ctx, cancel := context.WithTimeout(ctx, c.times.call)
		defer cancel()
		if err := c.cfg.Volumes.Advance(ctx, v, n, c.urgent()); err != nil {
			c.log.Debug("cannot start garbage collection yet", "volume", uint64(v), "err", err)
		}
		return false
	})
}

// question asks which blocks are referenced. final tells whether the answer holds for all references that could rely
// on a claim.
type question func(names []ids.BlockName) (referenced []bool, final func(claims.Claim) bool, err error)

// acquire takes a token, which the caller returns by receiving it.
func acquire(ctx context.Context, tokens chan struct{}) error {
	select {
	case tokens <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// eachQueued calls f with the pages of a claimant's queued records, taking turns with other collections.
func (c *Client) eachQueued(ctx context.Context, v ids.Volume, f func([]claims.Record) error) error {
	workers := c.collector.workers
	waited := acquire(ctx, workers)
	if waited != nil {
		return waited
	}
	err := c.cfg.Claims.Each(claimdb.Queued, v, claimdb.Everything, func(page []claims.Record) error {
		if err := f(page); err != nil || len(page) < claims.PageSize {
			return err
		}
		<-workers
		waited = acquire(ctx, workers)
		return waited
	})
	if waited == nil {
		<-workers
	}
	return err
}

// judgeAll judges a claimant's queued claims. With confirm, it asks the designated holders about surplus pieces.
func (c *Client) judgeAll(ctx context.Context, v ids.Volume, ask question, confirm bool, out *outcome) error {
	return c.eachQueued(ctx, v, func(page []claims.Record) error {
		began := time.Now()
		out.pages++
		err := c.judge(ctx, v, page, ask, confirm, out)
		if out.took += time.Since(began); out.unfenced > 0 && out.onUnfenced != nil {
			out.onUnfenced()
		}
		if err == nil && len(page) == claims.PageSize && c.urgent() {
			_, err = c.clean(ctx)
		}
		return err
	})
}

// judge gathers the evidence for a page of records that were read before the call, and acts on it.
func (c *Client) judge(ctx context.Context, v ids.Volume, page []claims.Record, ask question, confirm bool, out *outcome) error {
	j := &c.journals
	if v < claims.Local { // a later placement must find the claims that are settled here
		j.mu.Lock()
		j.volume(v)
		j.mu.Unlock()
	}
	place, err := c.adoptPlacement()
	if err != nil {
		return err
	}
	names := make([]ids.BlockName, len(page))
	for i := range page {
		names[i] = page[i].Name
	}
	referenced, final, err := ask(names)
	if err != nil {
		return err
	}
	var surplus []ids.BlockName
	pinned := map[ids.BlockName]bool{} // by stem, of the blocks whose claims may be released
	for i, r := range page {
		d := claims.DutyOf(place, c.cfg.Self, v, r.Name)
		if slices.ContainsFunc(r.Of(v), func(cl claims.Claim) bool { return cl.Queued && !(referenced[i] && d.Keeps(cl.Kind)) }) {
			if pinned[claims.Stem(r.Name)] = false; referenced[i] && confirm {
				surplus = append(surplus, r.Name)
			}
		}
	}
	confirmed := map[ids.BlockName]bool{}
	if len(surplus) > 0 {
		for _, name := range surplus {
			confirmed[name] = true
		}
		for _, name := range c.unsure(ctx, place, v, surplus) {
			delete(confirmed, name)
		}
	}
	// After the question, because a block that is unreferenced by then cannot come to lie under pending changes.
	if len(pinned) > 0 && c.cfg.Kept != nil {
		err := c.cfg.Kept(func(name ids.BlockName) bool {
			if _, listed := pinned[claims.Stem(name)]; listed {
				pinned[claims.Stem(name)] = true
			}
			return true
		})
		if err != nil {
			return err
		}
	}
	return c.release(ctx, v, place, page, out, func(i int, cl claims.Claim) claims.Evidence {
		return claims.Evidence{Referenced: referenced[i], Final: final(cl), Confirmed: confirmed[names[i]], Pinned: pinned[claims.Stem(names[i])]}
	})
}

// release applies the verdicts on a page, makes them durable, and then drops the pieces that nobody needs.
func (c *Client) release(ctx context.Context, v ids.Volume, place *placement.Map, page []claims.Record, out *outcome, evidence func(int, claims.Claim) claims.Evidence) error {
	gc := &c.collector
	if err := acquire(ctx, gc.dropping); err != nil {
		return err
	}
	defer func() { <-gc.dropping }()
	sweep := c.cfg.Local.Sweep() // keeps what is claimed between its release and the drop
	defer sweep.End()

	names := make([]ids.BlockName, len(page))
	for i := range page {
		names[i] = page[i].Name
	}
	var unneeded []segment.Name
	var verdicts [claims.Outdated + 1]int
	var orphaned uint64 // bytes that only claims.Unknown keeps now
	current := c.cfg.Placement() == place
	err := c.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if err := c.checkAnswers(out); err != nil {
			return err
		}
		if !current || c.journals.place.Load() != place {
			verdicts[claims.AwaitHolders]++
			return nil
		}
		for _, cl := range page[i].Of(v) {
			if !cl.Queued {
				continue
			}
			verdict, piece := r.Judge(cl, claims.DutyOf(place, c.cfg.Self, v, r.Name), evidence(i, cl), now), cl.Kind.Name(r.Name)
			switch verdicts[verdict]++; {
			case verdict == claims.Spared:
				gc.spared.add(ref{v, r.Name}, c.cfg.Local.Size(piece))
			case verdict == claims.AwaitFence:
				if len(out.fenced) < claims.PageSize {
					out.fenced = append(out.fenced, r.Name)
				}
			case verdict == claims.AwaitHolders && place.Striped(v) && !place.Stripe(v, r.Name).Spread:
				verdicts[verdict]-- // only another placement can help, and that queues it again
			case verdict != claims.Released:
			case !r.Needed(cl.Kind):
				unneeded = append(unneeded, piece)
			case !slices.ContainsFunc(r.Claims, func(o claims.Claim) bool { return o.Kind == cl.Kind && o.Volume != claims.Unknown }):
				orphaned += uint64(c.cfg.Local.Size(piece))
			}
		}
		return nil
	})
	if err == nil {
		unneeded, err = c.withoutLookalikes(unneeded)
	}
	if err == nil {
		err = c.cfg.Claims.Harden()
	}
	if err == nil { // pieces that have lost their claims then count as unknown
		err = c.checkAnswers(out)
	}
	if err != nil {
		return err
	}
	gc.free(claims.Unknown, orphaned)
	blocks, bytes, err := sweep.DropNames(unneeded)
	gc.dropped.Add(bytes)
	c.count.collected.Add(uint64(bytes))
	out.blocks, out.bytes, out.released = out.blocks+blocks, out.bytes+bytes, out.released+verdicts[claims.Released]
	out.unfenced, out.waiting = out.unfenced+verdicts[claims.AwaitFence], out.waiting+verdicts[claims.AwaitHolders]
	return err
}

// checkAnswers fails if a collection may have its answers from a history that a recovery has discarded, or that is in doubt.
func (c *Client) checkAnswers(out *outcome) error {
	if c.collector.recoveries.Load() != out.recoveries {
		return errs.E(errs.Stale, "collect blocks", "", "a recovery has begun meanwhile")
	}
	return c.checkHold()
}

func (c *Client) checkHold() error {
	if c.cfg.Hold == nil {
		return nil
	}
	return c.cfg.Hold()
}

// withoutLookalikes removes the claimed copies whose names look like a shard's, as one in 2^48 does. The inventory
// takes such a copy for a shard of a block that does not exist.
func (c *Client) withoutLookalikes(pieces []segment.Name) (out []segment.Name, err error) {
	for _, piece := range pieces {
		if _, k := blockOf(piece); k.Form != 0 {
			if r, err := c.cfg.Claims.Get(piece); err != nil {
				return nil, err
			} else if r.Name == piece && len(r.Claims) > 0 {
				continue
			}
		}
		out = append(out, piece)
	}
	return out, nil
}

// clean frees the space of dropped pieces. The store leaves less dead space as the disk fills, so that is also worth
// doing when nothing was dropped.
func (c *Client) clean(ctx context.Context) (int64, error) {
	gc := &c.collector
	if err := acquire(ctx, gc.cleaning); err != nil {
		return 0, err
	}
	defer func() { <-gc.cleaning }()
	if err := c.checkHold(); err != nil {
		return 0, err
	}
	dropped, clean := gc.dropped.Swap(0), c.cfg.Local.Clean
	if dropped == 0 && gc.cleaned.Load() && !c.urgent() && !c.scarce() {
		return 0, nil
	}
	if c.cfg.Placement().Widest() > 0 && dropped*thoroughPart >= c.cfg.Local.Stats().Bytes { // dropped copies are interleaved with the new shards
		clean = c.cfg.Local.CleanThoroughly
	}
	freed, err := clean(ctx)
	gc.cleaned.Store(err == nil)
	return freed, err
}

// unsure returns the blocks of a volume that not all designated nodes confirm. A node confirms a piece only if its own
// table designates it, and does not release that claim without asking again, so two nodes never rely on each other.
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
