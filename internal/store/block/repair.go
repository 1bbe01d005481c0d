package block

import (
	"cmp"
	"container/heap"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockset"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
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

// repair is the list of the wants that this node works on. The claims hold all of them.
type repair struct {
	wake  chan struct{} // a name was added to due
	work  chan struct{} // one was added to ready
	least int           // no missing block outside the list has fewer copies; the walk's own

	mu      sync.Mutex
	wanted  map[ids.BlockName]*wanted
	due     dueHeap         // those that wait for their time
	ready   readyHeap       // those that wait for a repairer
	missing int             // of wanted: looked for and not here
	since   clock.Instant   // when missing became more than none
	lost    int             // of missing: all have answered, and nobody has a good copy
	lostAt  clock.Instant   // when lost became more than none
	mended  atomic.Uint64   // damage that the scrub has found, and that is no more
	walk    bool            // names may be missing that are not in the list
	news    bool            // of which the last walk knew nothing
	beyond  blockset.Sample // all that is missing, when it is more than the list has room for
	deaths  int             // how often copies may have gone: see uncount
}

type wanted struct {
	name    ids.BlockName // the key in the list; see block
	striped bool          // of a striped volume; of is constant then
	verdict verdict       // set by rank, for the repairer
	of      ids.Volume    // that names it, as it was heard last
	order   ref           // its place in a walk, which is the same on all nodes
	due     time.Time
	delays  *backoff.Backoff // nil until an attempt fails
	copies  int              // that others have, see assess; 0: not counted
	missing bool
	lost    bool
	damaged bool // found by the scrub
	own     bool // this node needs it for itself, whether it stores or not
}

func (r *repair) init() {
	r.wake, r.work = make(chan struct{}, 1), make(chan struct{}, 1)
	r.wanted = map[ids.BlockName]*wanted{}
}

func poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// rewalk asks for a walk, because something is missing that is not on the list.
func (r *repair) rewalk() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.walk, r.news = true, true
}

// list puts an entry on the list, and reports whether there was space.
func (c *Client) list(w *wanted) bool {
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.wanted) >= maxWanted && r.wanted[w.name] == nil {
		r.walk, r.news = true, true
		return false
	}
	r.add(w)
	return true
}

// add puts w on the list, or notes what is new of one that is there. The caller holds mu.
func (r *repair) add(w *wanted) {
	if old := r.wanted[w.name]; old != nil {
		old.damaged = old.damaged || w.damaged
		if old.own = old.own || w.own; !w.own && !w.striped {
			old.of = w.of
		}
		return
	}
	r.wanted[w.name] = w
	heap.Push(&r.due, w)
	poke(r.wake)
}

// lists reports whether a block is on the list, and of which volume it is.
func (r *repair) lists(name ids.BlockName) (of ids.Volume, is bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.wanted[name]; w != nil {
		return w.of, true
	}
	return 0, false
}

// Missing returns how many blocks are known to be missing here.
func (c *Client) Missing() int {
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	return c.repair.missing
}

// unseen reports whether pieces may be missing that this node does not want yet: of any age, or at least of the latest
// writes.
func (c *Client) unseen() (old, recent bool) {
	old, recent = c.journals.lag(c.cfg.Placement())
	pending := c.inventory.pending()
	return old || pending, recent || pending
}

// Whole reports whether this node has every piece that it should hold, as far as it has heard of the volumes' changes.
// See CatchUp.
func (c *Client) Whole() bool {
	_, unread := c.unseen() // first, because what it has read by then is on the list
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	return !unread && c.walked.Load() == c.cfg.Placement() && len(c.repair.wanted) == 0 && !c.repair.walk
}

// Run repairs and collects until ctx ends, and returns when all that the client started has ended. Puts and gets fail
// after it. It fails only if the claims cannot be read or written.
func (c *Client) Run(ctx context.Context) error {
	defer c.tasks.close()
	defer c.stop()
	if c.cfg.Local == nil {
		<-ctx.Done()
		return nil
	}
	if c.cfg.Local.Await(ctx) != nil { // ctx has ended while a disk was loading
		return nil
	}
	if err := c.resume(); err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, loop := range []func(context.Context){c.watch, c.follows, c.polls, c.ranks, c.collects, c.inventories, c.scrubs, c.restores, c.converts} {
		wg.Go(func() { loop(ctx) })
	}
	for range min(repairers*len(c.cfg.Local.Disks()), maxRepairers) {
		wg.Go(func() { c.repairs(ctx) })
	}
	select {
	case <-ctx.Done():
	case <-c.cfg.Claims.Failed():
	}
	return c.cfg.Claims.Err()
}

// ranks hands the entries that are due to the repairers, until ctx ends.
func (c *Client) ranks(ctx context.Context) {
	for ctx.Err() == nil {
		due, wait := c.repair.takeDue(time.Now())
		if len(due) > 0 {
			c.rank(ctx, due)
			continue
		}
		t := time.NewTimer(wait)
		select {
		case <-ctx.Done():
		case <-c.repair.wake:
		case <-t.C:
		}
		t.Stop()
	}
}

// repairs fetches one block after the other, the most endangered first, until ctx ends.
func (c *Client) repairs(ctx context.Context) {
	for ctx.Err() == nil {
		w, last := c.repair.takeReady()
		switch {
		case w == nil:
			select {
			case <-ctx.Done():
			case <-c.repair.work:
			}
		case !c.lacks(w):
			c.done(w, false, nil)
		case c.waitsForSpace(ctx, w):
			c.repair.putBack(w)
			clock.Sleep(ctx, c.times.tick)
		case last || c.turn(ctx):
			began := time.Now()
			none, err := c.carryOut(ctx, w)
			if err == nil {
				c.pace.note(time.Since(began))
			}
			c.done(w, none, err)
		}
	}
}

// bring fetches a block into the own store, if that has room for one. none: all have answered,
// and nobody has a good copy.
func (c *Client) bring(ctx context.Context, of ids.Volume, name ids.BlockName) (none bool, err error) {
	if c.full() {
		return false, errs.E(errs.NoSpace, "repair block", short(name), "the disk is full")
	}
	got, err := c.ask(ctx, name, nil)
	if err != nil {
		return errs.Has(err, errs.IO), err
	}
	return false, c.mend(of, name, got.data)
}

// full reports whether the local store has no space for a block.
func (c *Client) full() bool {
	free, err := c.cfg.Local.Free()
	return err == nil && free < ids.MaxBlock
}

// lacks reports whether an entry's piece is still wanted, and notes for which volume. For a striped entry, only assess
// can be sure.
func (c *Client) lacks(w *wanted) bool {
	place := c.cfg.Placement()
	record, err := c.cfg.Claims.Get(w.block())
	if err != nil {
		return true
	}
	missing := slices.DeleteFunc(record.Claims, func(cl claims.Claim) bool {
		return place.Striped(cl.Volume) != w.striped || w.striped && cl.Volume != w.of || !c.misses(place, record.Name, cl)
	})
	if w.striped {
		return len(missing) > 0
	}
	has := c.cfg.Local.Has(w.name)
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	if w.of = claims.Local; len(missing) > 0 {
		w.of = missing[0].Volume
	}
	return len(missing) > 0 || w.own && !has
}

// misses reports whether a want is still open under a placement.
func (c *Client) misses(place *placement.Map, name ids.BlockName, cl claims.Claim) bool {
	return cl.Wanted && claims.DutyOf(place, c.cfg.Self, cl.Volume, name).Needs(cl.Kind) && !c.cfg.Local.Has(cl.Kind.Name(name))
}

// eachWanted calls yield for the blocks of which this node lacks a piece, by volume and name, until it returns false.
func (c *Client) eachWanted(ctx context.Context, place *placement.Map, onlyStriped bool, yield func(ref) bool) error {
	volumes, err := c.cfg.Claims.Volumes(claimdb.Wanted)
	for _, v := range volumes {
		if err != nil || onlyStriped && !place.Striped(v) {
			continue
		}
		err = c.cfg.Claims.Each(claimdb.Wanted, v, claimdb.Everything, func(page []claims.Record) error {
			var arrived []ids.BlockName
			for _, r := range page {
				open := false
				for _, cl := range r.Of(v) {
					if c.misses(place, r.Name, cl) {
						open = true
					} else if cl.Wanted {
						arrived = append(arrived, r.Name)
					}
				}
				if open && !yield(ref{v, r.Name}) {
					return errEnough
				}
			}
			return cmp.Or(c.review(arrived...), context.Cause(ctx))
		})
	}
	if err == errEnough {
		return nil
	}
	return err
}

// takeDue takes names that are due, as many as a peer can be asked about, or says how long there is none.
func (r *repair) takeDue(now time.Time) (due []*wanted, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.due) > 0 && len(due) < CheckAtOnce {
		if wait = r.due[0].due.Sub(now); wait > 0 {
			return due, wait
		}
		due = append(due, heap.Pop(&r.due).(*wanted))
	}
	return due, time.Hour // wake comes before
}

// takeReady takes the name that is to be fetched next, if there is one, and says whether it may be its last copy
// that is left.
func (r *repair) takeReady() (w *wanted, last bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ready.Len() == 0 {
		return nil, false
	}
	w = heap.Pop(&r.ready).(*wanted)
	if r.ready.Len() > 0 {
		poke(r.work) // for the next repairer
	}
	return w, w.copies <= 1
}

// putBack undoes takeReady.
func (r *repair) putBack(w *wanted) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.wanted[w.name] == w {
		heap.Push(&r.ready, w)
	}
}

// miss notes that w is known to be missing.
func (c *Client) miss(w *wanted) {
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	if !w.missing && c.repair.wanted[w.name] == w {
		w.missing = true
		if c.repair.missing == 0 {
			c.repair.since = clock.Now()
		}
		c.repair.missing++
	}
}

// done takes w off the list, or puts it back to be tried again after err.
func (c *Client) done(w *wanted, none bool, err error) {
	r := &c.repair
	if err == nil {
		err = c.review(w.block())
	}
	r.mu.Lock()
	own := w.own
	r.mu.Unlock()
	if err == nil && own {
		err = c.pin([]ids.BlockName{w.name})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.wanted[w.name] != w { // no longer wanted
		return
	}
	if was := w.verdict.place; w.striped && was != nil && was != c.cfg.Placement() { // a walk may rely on this entry for another duty
		w.verdict = verdict{}
		heap.Push(&r.due, w)
		poke(r.wake)
		return
	}
	if err == nil || w.of == claims.Local && none {
		r.forget(w)
		return
	}
	r.lose(w, none)
	first := w.delays == nil
	if first {
		w.delays = new(backoff.New(c.times.backoff, c.times.longest))
	}
	if first && none { // perhaps the volume never referenced it
		c.collector.schedule(w.of, 0)
	}
	w.due, w.copies = time.Now().Add(w.delays.Next()), 0
	heap.Push(&r.due, w)
	poke(r.wake)
	if first {
		c.log.Debug("block not repaired yet", "block", short(w.block()), "err", err)
	}
}

// unwant takes an entry off the list, unless this node needs the block itself. The queues skip it later.
func (r *repair) unwant(key ids.BlockName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.wanted[key]; w != nil && !w.own {
		r.forget(w)
	}
}

// forget takes w off the list. The caller holds mu.
func (r *repair) forget(w *wanted) {
	delete(r.wanted, w.name)
	if w.missing {
		r.missing--
	}
	r.lose(w, false)
	if w.damaged {
		r.mended.Add(1)
	}
}

// lose notes whether nobody has a good copy of w. The caller holds mu.
func (r *repair) lose(w *wanted, is bool) {
	switch {
	case is && !w.lost:
		if r.lost == 0 {
			r.lostAt = clock.Now()
		}
		r.lost++
	case !is && w.lost:
		r.lost--
	}
	w.lost = is
}

// prune takes out of the queues what is off the list. The caller holds mu.
func (r *repair) prune() {
	off := func(w *wanted) bool { return r.wanted[w.name] != w }
	r.due, r.ready.dueHeap = slices.DeleteFunc(r.due, off), slices.DeleteFunc(r.ready.dueHeap, off)
	heap.Init(&r.due)
	heap.Init(&r.ready)
}

// hurry makes all that waits after a failure due now.
func (c *Client) hurry() {
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, w := range r.due {
		if w.delays != nil {
			w.delays, w.due = nil, now
		}
	}
	heap.Init(&r.due)
	poke(r.wake)
}

// watch follows who is alive, and refills the list from the wants: at the start, after a change of the placement or a
// peer's return, and when the list was full. After a peer's death, other blocks may be in most danger than before.
func (c *Client) watch(ctx context.Context) {
	up := map[ids.Node]bool{}
	for _, n := range c.cfg.Placement().Table().Nodes {
		up[n.ID] = c.alive(n.ID)
	}
	tick := time.NewTicker(c.times.tick)
	defer tick.Stop()
	var was *placement.Map
	var last time.Time
	var took time.Duration // by the last walk: small ones need no pause
	stale := false         // blocks outside the list may be in more danger than those in it
	for {
		back, died, now := false, false, c.cfg.Placement()
		for _, n := range now.Table().Nodes {
			is := c.alive(n.ID)
			if is && !up[n.ID] {
				back = true
				c.journals.peerReturned(n.ID)
			}
			died = died || !is && up[n.ID]
			up[n.ID] = is
		}
		if back {
			c.hurry()
			c.collector.peerReturned()
		}
		if now != was && was != nil {
			poke(c.journals.wake)
		}
		r := &c.repair
		if died || now != was {
			r.uncount()
			stale = true
		}
		r.mu.Lock()
		r.walk, r.news = r.walk || back || now != was, r.news || back
		walk := r.walk && slices.Contains(now.Keepers(), c.cfg.Self) && (stale || len(r.wanted)-r.lost < maxWanted/2) && time.Since(last) >= min(c.times.rewalk, walkPart*took)
		if walk {
			if r.news {
				r.least = 0
			}
			r.walk, r.news, stale = false, false, false
			c.walked.Store(nil)
		}
		r.mu.Unlock()
		was = now
		if walk {
			began := time.Now()
			c.walk(ctx)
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

// walk puts the wants on the list; of more than fit, the most endangered.
func (c *Client) walk(ctx context.Context) {
	r, place := &c.repair, c.cfg.Placement()
	var found []*wanted
	least := noCopy + 1 // copies, of those that there was no room for
	more := func() bool { return ctx.Err() == nil && least > max(r.least, 1) }
	admit := func() {
		least = min(least, c.admit(ctx, found))
		found = found[:0]
	}
	err := c.eachWanted(ctx, place, false, func(b ref) bool {
		found = append(found, entryFor(place, b, time.Time{}))
		if len(found) == CheckAtOnce {
			admit()
		}
		return more()
	})
	admit()
	if err != nil && ctx.Err() == nil {
		c.log.Warn("cannot list the missing blocks", "err", err)
		c.repair.mu.Lock()
		c.repair.walk = true
		c.repair.mu.Unlock()
		return
	}
	switch {
	case ctx.Err() != nil:
	case least <= noCopy: // admit has asked for another walk
		r.least = least
	default:
		r.least = 0
		c.count.walks.Add(1)
		c.walked.Store(place)
	}
}

// dueHeap is a heap by time.
type dueHeap []*wanted

func (h dueHeap) Len() int           { return len(h) }
func (h dueHeap) Less(i, j int) bool { return h[i].due.Before(h[j].due) }
func (h dueHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)        { *h = append(*h, x.(*wanted)) }
func (h *dueHeap) Pop() any {
	old := *h
	w := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	return w
}
