package block

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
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

// Collector releases the claims on unreferenced and surplus pieces, drops those pieces, and frees their space.
type Collector struct {
	*env
	local     *localStore
	ledger    *Ledger
	schedule  *collectSchedule
	spared    *spared
	census    *census
	journals  *Journals
	inventory *Inventory

	wake     chan struct{}
	workers  chan struct{} // a token for each page in work
	cleaning chan struct{} // a token for the cleaning

	collectedBytes atomic.Uint64
	dropped        atomic.Int64  // bytes since the last cleaning
	cleaned        atomic.Bool   // the last cleaning in this process succeeded, and was not lazy
	postponed      atomic.Bool   // the last cleaning was lazy
	puts           atomic.Uint64 // the store's, as last seen
	lazyUntil      atomic.Int64  // a clock.Instant
	recoveries     atomic.Uint64 // calls of Recovering
	audit          audit         // only the collection of claims.Unknown uses it
	auditors       int           // replaces the constant in tests
}

func newCollector(e *env, local *localStore, ledger *Ledger, schedule *collectSchedule, spared *spared, census *census, journals *Journals, inventory *Inventory) *Collector {
	return &Collector{env: e, local: local, ledger: ledger, schedule: schedule, spared: spared, census: census, journals: journals, inventory: inventory,
		wake: make(chan struct{}, 1), workers: make(chan struct{}, collectWorkers), cleaning: make(chan struct{}, 1)}
}

// run starts collections when they are due, until ctx ends.
func (gc *Collector) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := time.NewTicker(gc.times.tick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-gc.wake:
		case <-tick.C:
			// A crash then loses few claims, whose pieces all volumes would have to be asked about.
			if gc.cfg.Claims.Sync() != nil {
				return // Run reports it
			}
		}
		if !gc.receiving() || gc.postponed.Load() && gc.local.scarce() {
			gc.resumeCleaning()
		}
		for v, bytes := range gc.spared.release(gc.cfg.Kept, gc.times.again) {
			gc.schedule.recordFreed(v, bytes)
		}
		for v, freed := range gc.schedule.beginDue(gc.local.scarce) {
			wg.Go(func() {
				began := clock.Now()
				out, err := gc.collect(ctx, v)
				if err != nil && ctx.Err() == nil {
					gc.log.Warn("cannot collect unreferenced blocks yet", "volume", uint64(v), "err", err)
				}
				gc.schedule.end(v, began, freed, out, err)
			})
		}
	}
}

// Collected returns when this node's last successful collection of a volume began; 0 if there was none.
func (gc *Collector) Collected(v ids.Volume) clock.Instant {
	return gc.schedule.lastCollected(v)
}

// Reclaim has the garbage that exists now collected without delay. It returns when that is done, when enough
// reports true, or when ctx ends; at once if there is hardly any garbage.
func (gc *Collector) Reclaim(ctx context.Context, enough func() bool) {
	gc.schedule.beginWait()
	defer gc.schedule.endWait()
	gc.inventory.requestForSpace()
	// The hint of the latest deletion may still be on its way.
	gc.journals.readLatest(ctx)
	for !enough() {
		gc.resumeCleaning()
		if freed, running := gc.schedule.backlog(); running == 0 && freed < reclaimBytes {
			return
		}
		poke(gc.wake)
		if !clock.Sleep(ctx, reclaimPoll) {
			return
		}
	}
}

// Recovering says that a recovery is about to take a volume or the cluster state back, so that deleted files may
// return. No answer from before the call releases a claim after it.
func (gc *Collector) Recovering() { gc.recoveries.Add(1) }

// outcome sums up a collection.
type outcome struct {
	recoveries uint64 // Collector.recoveries before the first question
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
func (gc *Collector) collect(ctx context.Context, v ids.Volume) (out outcome, err error) {
	if err := gc.checkHold(); err != nil {
		return out, err
	}
	out.recoveries = gc.recoveries.Load()
	queued, err := gc.cfg.Claims.Count(claimdb.Queued, v, 1)
	switch {
	case err != nil || queued == 0:
	case v == claims.Unknown:
		err = gc.collectUnknown(ctx, &out)
	default:
		err = gc.collectVolume(ctx, v, &out)
	}
	freed, failed := gc.clean(ctx)
	if out.blocks > 0 {
		gc.log.Info("unreferenced blocks collected", "volume", uint64(v), "blocks", out.blocks, "bytes", out.bytes, "disk_bytes", freed)
	}
	return out, errors.Join(err, failed)
}

// gone reports whether no reference can rely on a claimant's claims any more.
func (gc *Collector) gone(v ids.Volume) bool { return v == claims.Local || gc.cfg.Volumes.Deleted(v) }

func (gc *Collector) collectVolume(ctx context.Context, v ids.Volume, out *outcome) error {
	fence, err := gc.beginFence(ctx, v, gc.cfg.Claims.Now())
	if err != nil {
		return err
	}
	ask := func(names []ids.BlockName) ([]bool, func(claims.Claim) bool, error) {
		if gc.gone(v) {
			return make([]bool, len(names)), func(claims.Claim) bool { return true }, nil
		}
		a, err := gc.references(ctx, v, names)
		return a.Referenced, func(cl claims.Claim) bool { return fence.Covers(cl, a.Collections) }, err
	}
	// The fence begins at the first unreferenced block, because the queue may be long with surplus pieces.
	fenced := make(chan error, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	out.onUnfenced = sync.OnceFunc(func() { wg.Go(func() { fenced <- gc.awaitFence(limited, v, fence, false) }) })
	if err := gc.collectQueued(ctx, v, ask, true, out); err != nil || out.unfenced == 0 {
		return err
	}
	if err := <-fenced; err != nil {
		return err
	}
	if out.pages == 1 || out.unfenced > claims.PageSize { // this also finds what was freed during the fence
		return gc.collectQueued(ctx, v, ask, false, out)
	}
	out.fenced = slices.Compact(out.fenced) // a block has a claim for each piece
	page := make([]claims.Record, len(out.fenced))
	for i, name := range out.fenced {
		if page[i], err = gc.cfg.Claims.Get(name); err != nil {
			return err
		}
	}
	return gc.collectPage(ctx, v, page, ask, false, out)
}

func (gc *Collector) references(ctx context.Context, v ids.Volume, names []ids.BlockName) (claims.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, gc.times.call)
	defer cancel()
	a, err := gc.cfg.Volumes.References(ctx, v, names)
	if err == nil && len(a.Referenced) != len(names) {
		err = errs.E(errs.Corrupt, "ask for references", "", "%d answers for %d blocks", len(a.Referenced), len(names))
	}
	return a, err
}

// question asks which blocks are referenced. final tells whether the answer holds for all references that could rely
// on a claim.
type question func(names []ids.BlockName) (referenced []bool, final func(claims.Claim) bool, err error)

// eachQueued calls f with the pages of a claimant's queued records, taking turns with other collections.
func (gc *Collector) eachQueued(ctx context.Context, v ids.Volume, f func([]claims.Record) error) error {
	workers := gc.workers
	waited := acquire(ctx, workers)
	if waited != nil {
		return waited
	}
	err := gc.cfg.Claims.Each(claimdb.Queued, v, claimdb.Everything, func(page []claims.Record) error {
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

// collectQueued calls collectPage for all queued claims of a claimant. With confirm, it asks the designated holders
// about surplus pieces.
func (gc *Collector) collectQueued(ctx context.Context, v ids.Volume, ask question, confirm bool, out *outcome) error {
	return gc.eachQueued(ctx, v, func(page []claims.Record) error {
		began := time.Now()
		out.pages++
		err := gc.collectPage(ctx, v, page, ask, confirm, out)
		if out.took += time.Since(began); out.unfenced > 0 && out.onUnfenced != nil {
			out.onUnfenced()
		}
		if err == nil && len(page) == claims.PageSize && gc.schedule.urgent() {
			_, err = gc.clean(ctx)
		}
		return err
	})
}

// collectPage gathers the evidence for a page of records that were read before the call, and acts on it.
func (gc *Collector) collectPage(ctx context.Context, v ids.Volume, page []claims.Record, ask question, confirm bool, out *outcome) error {
	if v < claims.Local { // a later placement must find the claims that are settled here
		gc.journals.track(v)
	}
	place, err := gc.journals.adoptPlacement()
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
		d := claims.DutyOf(place, gc.cfg.Self, v, r.Name)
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
		for _, name := range gc.unconfirmed(ctx, place, v, surplus) {
			delete(confirmed, name)
		}
	}
	// After the question, because a block that is unreferenced by then cannot come to lie under pending changes.
	if len(pinned) > 0 && gc.cfg.Kept != nil {
		err := gc.cfg.Kept(func(name ids.BlockName) bool {
			if _, listed := pinned[claims.Stem(name)]; listed {
				pinned[claims.Stem(name)] = true
			}
			return true
		})
		if err != nil {
			return err
		}
	}
	return gc.release(ctx, v, place, page, out, func(i int, cl claims.Claim) claims.Evidence {
		return claims.Evidence{Referenced: referenced[i], Final: final(cl), Confirmed: confirmed[names[i]], Pinned: pinned[claims.Stem(names[i])]}
	})
}

// release applies the verdicts on a page, makes them durable, and then drops the pieces that nobody needs.
func (gc *Collector) release(ctx context.Context, v ids.Volume, place *placement.Map, page []claims.Record, out *outcome, evidence func(int, claims.Claim) claims.Evidence) error {
	if err := gc.ledger.lockDrops(ctx); err != nil {
		return err
	}
	defer gc.ledger.unlockDrops()
	sweep := gc.cfg.Local.Sweep() // keeps what is claimed between its release and the drop
	defer sweep.End()

	names := make([]ids.BlockName, len(page))
	for i := range page {
		names[i] = page[i].Name
	}
	var unneeded []segment.Name
	var verdicts [claims.Outdated + 1]int
	var orphaned uint64 // bytes that only claims.Unknown keeps now
	current := gc.cfg.Placement() == place
	err := gc.ledger.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if err := gc.checkAnswers(out); err != nil {
			return err
		}
		if !current || gc.journals.adopted() != place {
			verdicts[claims.AwaitHolders]++
			return nil
		}
		for _, cl := range page[i].Of(v) {
			if !cl.Queued {
				continue
			}
			verdict, piece := r.Judge(cl, claims.DutyOf(place, gc.cfg.Self, v, r.Name), evidence(i, cl), now), cl.Kind.Name(r.Name)
			switch verdicts[verdict]++; {
			case verdict == claims.Spared:
				gc.spared.add(ref{v, r.Name}, gc.cfg.Local.Size(piece))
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
				orphaned += uint64(gc.cfg.Local.Size(piece))
			}
		}
		return nil
	})
	if err == nil {
		unneeded, err = gc.withoutLookalikes(unneeded)
	}
	if err == nil {
		err = gc.cfg.Claims.Harden()
	}
	if err == nil { // pieces that have lost their claims then count as unknown
		err = gc.checkAnswers(out)
	}
	if err != nil {
		return err
	}
	gc.schedule.recordFreed(claims.Unknown, orphaned)
	blocks, bytes, err := sweep.DropNames(unneeded)
	gc.dropped.Add(bytes)
	gc.collectedBytes.Add(uint64(bytes))
	out.blocks, out.bytes, out.released = out.blocks+blocks, out.bytes+bytes, out.released+verdicts[claims.Released]
	out.unfenced, out.waiting = out.unfenced+verdicts[claims.AwaitFence], out.waiting+verdicts[claims.AwaitHolders]
	return err
}

// checkAnswers fails if a collection may have its answers from a history that a recovery has discarded, or that is in doubt.
func (gc *Collector) checkAnswers(out *outcome) error {
	if gc.recoveries.Load() != out.recoveries {
		return errs.E(errs.Stale, "collect blocks", "", "a recovery has begun meanwhile")
	}
	return gc.checkHold()
}

func (gc *Collector) checkHold() error {
	if gc.cfg.Hold == nil {
		return nil
	}
	return gc.cfg.Hold()
}

// withoutLookalikes removes the claimed copies whose names look like a shard's, as one in 2^48 does. The inventory
// takes such a copy for a shard of a block that does not exist.
func (gc *Collector) withoutLookalikes(pieces []segment.Name) (out []segment.Name, err error) {
	for _, piece := range pieces {
		if _, k := blockOf(piece); k.Form != 0 {
			if r, err := gc.cfg.Claims.Get(piece); err != nil {
				return nil, err
			} else if r.Name == piece && len(r.Claims) > 0 {
				continue
			}
		}
		out = append(out, piece)
	}
	return out, nil
}

// receiving reports whether the store has got a new block lately. It is called at every tick, and so notices when.
func (gc *Collector) receiving() bool {
	if puts := gc.cfg.Local.Stats().Puts; gc.puts.Swap(puts) != puts {
		gc.lazyUntil.Store(int64(clock.Now().Add(gc.times.collect)))
	}
	return clock.Now() < clock.Instant(gc.lazyUntil.Load())
}

// resumeCleaning schedules what a lazy cleaning has left. Every collection ends with a cleaning, is repeated if that
// fails, and is awaited by Reclaim. That of claims.Local asks no volume.
func (gc *Collector) resumeCleaning() {
	if gc.postponed.Swap(false) {
		gc.schedule.hurry(claims.Local)
	}
}

// clean frees the space of dropped pieces. The store leaves less dead space as the disk fills, so that is also worth
// doing when nothing was dropped. While new blocks keep coming, it cleans lazily, and again when they have stopped
// or space is needed.
func (gc *Collector) clean(ctx context.Context) (int64, error) {
	if err := acquire(ctx, gc.cleaning); err != nil {
		return 0, err
	}
	defer func() { <-gc.cleaning }()
	if err := gc.checkHold(); err != nil {
		return 0, err
	}
	dropped, clean := gc.dropped.Swap(0), gc.cfg.Local.Clean
	if dropped == 0 && gc.cleaned.Load() && !gc.schedule.urgent() && !gc.local.scarce() {
		return 0, nil
	}
	stats, lazy := gc.cfg.Local.Stats(), false
	if gc.cfg.Placement().Widest() > 0 && dropped*thoroughPart >= stats.Bytes { // dropped copies are interleaved with the new shards
		clean = gc.cfg.Local.CleanThoroughly
	} else if lazy = gc.receiving() && !gc.schedule.urgent() && !gc.local.scarce(); lazy {
		clean = gc.cfg.Local.CleanLazily
	}
	freed, err := clean(ctx)
	gc.cleaned.Store(err == nil && !lazy)
	gc.postponed.Store(lazy)
	return freed, err
}
