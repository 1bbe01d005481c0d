package block

import (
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
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// maxWanted bounds the names repair remembers, about 10 MB; when there are
	// more a walk finds them again.
	maxWanted = 1 << 16
	// walkPart is the part of the time that walks may take, as 1 of so many.
	walkPart = 20
	// repairers is how many copies are fetched at a time at most; see repair_throttle.go.
	repairers = 4
)

// repair is the list of blocks that should be here and may not be.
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
	sweeps  int             // that have begun: see useless
	deaths  int             // how often copies may have gone: see uncount
}

type wanted struct {
	name    ids.BlockName // the key in the list; see block
	striped bool          // of a striped volume; of is constant then
	verdict verdict       // set by rank, for the repairer
	of      ids.Volume    // that names it, as it was heard last
	at      int           // its position in the walk that found it, or 0
	due     time.Time
	delays  *backoff.Backoff // nil until an attempt fails
	copies  int              // that others have, see assess; 0: not counted
	missing bool
	lost    bool
	damaged bool // found by the scrub
	own     bool // this node needs it for itself, whether it stores or not
	sweep   int  // repair.sweeps when somebody asked for it last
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

// Ensure says that a volume's metadata names these blocks, so that this node
// should have them if it is a replica: those that are still not here in a second
// are fetched. It does not block and may be called before Run.
func (c *Client) Ensure(v ids.Volume, names []ids.BlockName) {
	if c.cfg.Local == nil {
		return
	}
	if place := c.cfg.Placement(); place.Striped(v) {
		c.ensureStriped(place, v, names)
		return
	}
	for _, n := range names {
		if !c.claim(n) && c.keeps(v, n) { // the running collection may consider it unreferenced
			c.want(v, n, c.times.settle)
		}
	}
}

// Keep says that this node needs these blocks for itself, whatever the metadata names and whoever
// stores that. Those that it has not are fetched, while there is a copy anywhere.
func (c *Client) Keep(names []ids.BlockName) {
	for _, n := range names {
		if c.cfg.Local != nil && !c.claim(n) {
			c.list(&wanted{name: n, due: time.Now(), own: true})
		}
	}
}

// Recheck says that the metadata has come to name blocks of which Ensure was not told:
// all that it names are looked for once more. Nor was Freed told of what it names no more.
func (c *Client) Recheck() {
	c.installs.Add(1)
	c.Freed(collectBytes)
	c.repair.rewalk()
}

// rewalk asks for a walk, because something is missing that is not on the list.
func (r *repair) rewalk() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.walk, r.news = true, true
}

// want puts a name on the list, to be looked at after a while; it reports whether
// there was room.
func (c *Client) want(v ids.Volume, name ids.BlockName, after time.Duration) bool {
	if c.cfg.Local == nil || c.cfg.Local.Has(segment.Name(name)) {
		return true
	}
	if c.cfg.Placement().Striped(v) {
		return c.list(wantStriped(v, name, time.Now().Add(after)))
	}
	return c.list(&wanted{name: name, of: v, due: time.Now().Add(after)})
}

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
	w.sweep = r.sweeps
	if old := r.wanted[w.name]; old != nil {
		old.damaged = old.damaged || w.damaged
		if old.own, old.sweep = old.own || w.own, w.sweep; !w.own && !w.striped {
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

// Whole reports whether this node has every block that it is to keep of those that the
// metadata names, as far as it has looked: all were looked for, and none is missing.
func (c *Client) Whole() bool {
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	return c.walked.Load() == c.cfg.Placement() && len(c.repair.wanted) == 0 && !c.repair.walk
}

// Run repairs until ctx ends, and returns when all that the client started has
// ended. Puts and gets fail after it. It returns nil.
func (c *Client) Run(ctx context.Context) error {
	defer c.tasks.close()
	defer c.stop()
	if c.cfg.Local == nil {
		<-ctx.Done()
		return nil
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { c.watch(ctx) })
	wg.Go(func() { c.collects(ctx) })
	wg.Go(func() { c.scrubs(ctx) })
	wg.Go(func() { c.restores(ctx) })
	wg.Go(func() { c.converts(ctx) })
	for range repairers {
		wg.Go(func() { c.repairs(ctx) })
	}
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
	return nil
}

// repairs fetches one block after the other, the most endangered first, until ctx ends.
func (c *Client) repairs(ctx context.Context) {
	for ctx.Err() == nil {
		w, of, last := c.repair.takeReady()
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
			none, err := c.carryOut(ctx, w, of)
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

// lacks reports whether a block has to be here, and is not. For a striped entry, only assess can be sure.
func (c *Client) lacks(w *wanted) bool {
	c.repair.mu.Lock()
	own, of := w.own, w.of
	c.repair.mu.Unlock()
	place := c.cfg.Placement()
	if w.striped {
		return place.Striped(of) && (c.lacksCopy(place, of, w.block()) || c.lacksShard(place, of, w.block()))
	}
	return (own || !place.Striped(of) && c.keeps(of, w.name)) && !c.cfg.Local.Has(segment.Name(w.name))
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

// takeReady takes the name that is to be fetched next, if there is one, and says of which volume it is
// and whether it may be its last copy that is left.
func (r *repair) takeReady() (w *wanted, of ids.Volume, last bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ready.Len() == 0 {
		return nil, 0, false
	}
	w = heap.Pop(&r.ready).(*wanted)
	if r.ready.Len() > 0 {
		poke(r.work) // for the next repairer
	}
	return w, w.of, w.copies <= 1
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
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.wanted[w.name] != w { // useless meanwhile
		return
	}
	if was := w.verdict.place; w.striped && was != nil && was != c.cfg.Placement() { // a walk may rely on this entry for another duty
		w.verdict = verdict{}
		heap.Push(&r.due, w)
		poke(r.wake)
		return
	}
	if err == nil || w.own && none {
		r.forget(w)
		return
	}
	r.lose(w, none)
	first := w.delays == nil
	if first {
		w.delays = new(backoff.New(c.times.backoff, c.times.longest))
	}
	if first && none { // perhaps nothing names it any more
		c.Freed(collectBytes)
	}
	w.due, w.copies = time.Now().Add(w.delays.Next()), 0
	heap.Push(&r.due, w)
	poke(r.wake)
	if first {
		c.log.Debug("block not repaired yet", "block", short(w.block()), "err", err)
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

// useless takes those off the list that nothing names any more, of which nobody was told since
// a sweep began. While the log is read again after a crash there are many: their files are gone.
func (r *repair) useless(sweep int, named func(segment.Name) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.wanted {
		if w.sweep < sweep && !named(segment.Name(w.name)) {
			r.forget(w)
		}
	}
	r.prune()
}

// prune takes out of the queues what is off the list. The caller holds mu.
func (r *repair) prune() {
	off := func(w *wanted) bool { return r.wanted[w.name] != w }
	r.due, r.ready.dueHeap = slices.DeleteFunc(r.due, off), slices.DeleteFunc(r.ready.dueHeap, off)
	heap.Init(&r.due)
	heap.Init(&r.ready)
}

// begin counts a sweep.
func (r *repair) begin() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweeps++
	return r.sweeps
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

// watch looks who is alive, and walks the metadata when that is called for: when
// this node begins to run, when other nodes keep blocks than before, when the list was full,
// when a peer came back. When one has died, other blocks may be in most danger than before.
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
			back, died = back || is && !up[n.ID], died || !is && up[n.ID]
			up[n.ID] = is
		}
		if back {
			c.hurry()
		}
		if now != was && was != nil { // some blocks are others' to keep now
			c.convert.unsettle()
			c.Freed(collectBytes)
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
		if walk && c.cfg.Walk != nil {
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

// walk puts every block that the metadata names and that is not here on the list; of more than that
// has room for, the most endangered.
func (c *Client) walk(ctx context.Context) {
	r, place := &c.repair, c.cfg.Placement()
	var found []*wanted
	least := noCopy + 1 // copies, of those that there was no room for
	more := func() bool { return ctx.Err() == nil && least > max(r.least, 1) }
	admit := func() {
		least = min(least, c.admit(ctx, found))
		found = found[:0]
	}
	at := 0
	err := c.cfg.Walk(func(v ids.Volume, n ids.BlockName) bool {
		switch at++; {
		case !c.lacksCopy(place, v, n) && !c.lacksShard(place, v, n):
		case place.Striped(v):
			w := wantStriped(v, n, time.Time{})
			w.at, found = at, append(found, w)
		default:
			found = append(found, &wanted{name: n, of: v, at: at})
		}
		if len(found) == CheckAtOnce {
			admit()
		}
		return more()
	})
	admit()
	if err != nil {
		c.log.Warn("cannot scan the metadata for missing blocks", "err", err)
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
