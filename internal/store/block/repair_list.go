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
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockset"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/placement"
)

// repairList has the wants that repair is working on, at most maxWanted. The claims hold all of them, and a walk
// refills the list from there. An entry waits in due, is ranked, waits in ready, and is fetched.
type repairList struct {
	*env
	damage     *damage
	collectNow func(ids.Volume) // schedules a collection; called with mu held

	wake chan struct{} // an entry was added to due
	work chan struct{} // an entry was added to ready

	walked                  atomic.Pointer[placement.Map] // under which a walk has listed all wants; nil if none has
	walks                   atomic.Uint64                 // that have listed all wants
	repaired, repairedBytes atomic.Uint64

	mu       sync.Mutex
	entries  map[ids.BlockName]*repairEntry
	due      dueHeap         // the entries that wait for their time
	ready    readyHeap       // the entries that wait to be fetched
	missing  tally           // entries that were looked for and are not here
	lost     tally           // missing entries of which no node has a good copy
	walk     bool            // pieces may be missing that are not on the list
	news     bool            // the last walk knew nothing of some of them
	overflow blockset.Sample // all missing blocks, when the list has no room for them
	deaths   int             // calls of uncount, each of which invalidates the counts of copies
}

func newRepairList(e *env, damage *damage, collectNow func(ids.Volume)) *repairList {
	return &repairList{env: e, damage: damage, collectNow: collectNow,
		wake: make(chan struct{}, 1), work: make(chan struct{}, 1), entries: map[ids.BlockName]*repairEntry{}}
}

// tally counts the entries in some state.
type tally struct {
	n     int
	since clock.Instant // when n last rose from 0
}

func (t *tally) increment() {
	if t.n == 0 {
		t.since = clock.Now()
	}
	t.n++
}

// read returns the number of entries, and for how long there have been any.
func (t tally) read() (n int, since time.Duration) {
	if t.n == 0 {
		return 0, 0
	}
	return t.n, clock.Now().Sub(t.since)
}

// add puts an entry on the list. If the list is full, it asks for a walk instead, which finds the want again.
func (r *repairList) add(w *repairEntry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.entries) >= maxWanted && r.entries[w.name] == nil {
		r.walk, r.news = true, true
		return
	}
	r.insert(w)
}

// insert adds w, or merges it into the entry with the same key. The caller holds mu.
func (r *repairList) insert(w *repairEntry) {
	if old := r.entries[w.name]; old != nil {
		old.damaged = old.damaged || w.damaged
		if old.own = old.own || w.own; !w.own && !w.striped {
			old.of = w.of
		}
		return
	}
	r.entries[w.name] = w
	heap.Push(&r.due, w)
	poke(r.wake)
}

// lookup reports whether a block is on the list, and for which volume.
func (r *repairList) lookup(name ids.BlockName) (of ids.Volume, is bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.entries[name]; w != nil {
		return w.of, true
	}
	return 0, false
}

// unwant takes an entry off the list, unless this node needs the block itself. The queues skip it later.
func (r *repairList) unwant(key ids.BlockName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.entries[key]; w != nil && !w.own {
		r.forget(w)
	}
}

// forget takes w off the list. The caller holds mu.
func (r *repairList) forget(w *repairEntry) {
	delete(r.entries, w.name)
	if w.missing {
		r.missing.n--
	}
	r.setLost(w, false)
	if w.damaged {
		r.damage.mended.Add(1)
	}
}

// prune removes the entries that are off the list from the queues. The caller holds mu.
func (r *repairList) prune() {
	off := func(w *repairEntry) bool { return r.entries[w.name] != w }
	r.due, r.ready.dueHeap = slices.DeleteFunc(r.due, off), slices.DeleteFunc(r.ready.dueHeap, off)
	heap.Init(&r.due)
	heap.Init(&r.ready)
}

// popDue takes the entries that are due, as many as a peer can be asked about. If there are none, wait says for how long.
func (r *repairList) popDue(now time.Time) (due []*repairEntry, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.due) > 0 && len(due) < CheckAtOnce {
		if wait = r.due[0].due.Sub(now); wait > 0 {
			return due, wait
		}
		due = append(due, heap.Pop(&r.due).(*repairEntry))
	}
	return due, time.Hour // wake comes before
}

// unassessed returns those of the due entries that need a census, and the value of deaths to pass to makeReady.
func (r *repairList) unassessed(due []*repairEntry) (unknown []*repairEntry, deaths int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	few := r.missing.n <= repairers // all are fetched at once
	return slices.DeleteFunc(slices.Clone(due), func(w *repairEntry) bool { return !w.striped && !w.verdict.reshapes && (few || w.copies > 0) }), r.deaths
}

// makeReady queues the due entries to be fetched. verdicts belong to unknown. If uncount was called since unassessed
// returned deaths, the verdicts may count copies that are gone, so the entries become due again.
func (r *repairList) makeReady(due, unknown []*repairEntry, verdicts []verdict, deaths int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var to heap.Interface = &r.ready
	if r.deaths == deaths {
		for i, w := range unknown {
			w.copies = verdicts[i].copies
		}
	} else { // to be counted again
		to = &r.due
	}
	for _, w := range due {
		if r.entries[w.name] == w {
			heap.Push(to, w)
		}
	}
	poke(r.work)
}

// admit adds the entries that a walk has found. If the list is too long then, it evicts those with the most copies and
// asks for another walk. It returns the fewest copies of an evicted entry, or more than noCopy if it evicted nothing.
func (r *repairList) admit(found []*repairEntry, verdicts []verdict, due time.Time) (least int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	least = noCopy + 1
	for i, w := range found {
		if v := verdicts[i]; !w.striped || v.duty.repairs() {
			w.due, w.copies, w.verdict = due, v.copies, v
			r.insert(w)
		}
	}
	if len(r.entries) <= maxWanted {
		return least
	}
	r.prune()
	var by [noCopy + 1][]*repairEntry // those that a walk finds again
	for _, w := range slices.Concat(r.ready.dueHeap, r.due) {
		switch {
		case w.own || w.damaged:
		case w.lost: // not counted while it waits for the next attempt
			by[noCopy] = append(by[noCopy], w)
		default:
			by[w.copies] = append(by[w.copies], w)
		}
	}
	for n := noCopy; n > 0 && len(r.entries) > maxWanted; n-- {
		for _, w := range slices.Backward(by[n]) {
			if len(r.entries) > maxWanted {
				r.forget(w)
				least = n
			}
		}
	}
	r.prune()
	r.walk = true
	return least
}

// uncount has the copies of all entries counted again, because some may be gone.
func (r *repairList) uncount() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.deaths++
	for _, w := range r.entries {
		w.copies = 0
	}
	r.due, r.ready.dueHeap = append(r.due, r.ready.dueHeap...), nil
	heap.Init(&r.due)
	poke(r.wake)
}

// popReady takes the entry to fetch next, or returns nil. last says that its block may have only one copy left.
func (r *repairList) popReady() (w *repairEntry, last bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ready.Len() == 0 {
		return nil, false
	}
	w = heap.Pop(&r.ready).(*repairEntry)
	if r.ready.Len() > 0 {
		poke(r.work) // for the next repairer
	}
	return w, w.copies <= 1
}

// putBack undoes popReady.
func (r *repairList) putBack(w *repairEntry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.entries[w.name] == w {
		heap.Push(&r.ready, w)
	}
}

// markMissing records that the piece of an entry was looked for and is not here.
func (r *repairList) markMissing(w *repairEntry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !w.missing && r.entries[w.name] == w {
		w.missing = true
		r.missing.increment()
	}
}

// setLost records whether no node has a good copy of w. The caller holds mu.
func (r *repairList) setLost(w *repairEntry, is bool) {
	switch {
	case is && !w.lost:
		r.lost.increment()
	case !is && w.lost:
		r.lost.n--
	}
	w.lost = is
}

// endAttempt takes an entry off the list, or schedules another attempt after an error.
func (r *repairList) endAttempt(w *repairEntry, lost bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.entries[w.name] != w { // no longer wanted
		return
	}
	// The entry may stand for another duty now: a walk under a new placement relies on it, and a shard may follow a copy.
	if v := w.verdict; w.striped && v.place != nil && (v.place != r.cfg.Placement() || v.duty == fetchCopy && err == nil) {
		w.verdict = verdict{}
		heap.Push(&r.due, w)
		poke(r.wake)
		return
	}
	if err == nil || w.of == claims.Local && lost {
		r.forget(w)
		return
	}
	r.setLost(w, lost)
	first := w.delays == nil
	if first {
		w.delays = new(backoff.New(r.times.backoff, r.times.longest))
	}
	if first && lost { // perhaps the volume never referenced it
		r.collectNow(w.of)
	}
	w.due, w.copies = time.Now().Add(w.delays.Next()), 0
	heap.Push(&r.due, w)
	poke(r.wake)
	if first {
		r.log.Debug("block not repaired yet", "block", short(w.block()), "err", err)
	}
}

// isOwn reports whether this node needs an entry's block for itself.
func (r *repairList) isOwn(w *repairEntry) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return w.own
}

// setVolume records which volume wants an unstriped entry, and returns isOwn.
func (r *repairList) setVolume(w *repairEntry, of ids.Volume) (own bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w.of = of
	return w.own
}

// describe returns an entry's volume, block and verdict.
func (r *repairList) describe(w *repairEntry) (ids.Volume, ids.BlockName, verdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return w.of, w.block(), w.verdict
}

// awaitDue waits until an entry is added to due, the time has passed or ctx ends.
func (r *repairList) awaitDue(ctx context.Context, wait time.Duration) {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-r.wake:
	case <-t.C:
	}
}

// awaitReady waits until an entry is added to ready or ctx ends.
func (r *repairList) awaitReady(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-r.work:
	}
}

// retryNow makes all entries due that are waiting after a failed attempt.
func (r *repairList) retryNow() {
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

// requestWalk asks for a walk, because something is missing that is not on the list.
func (r *repairList) requestWalk() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.walk, r.news = true, true
}

// walkState is what runWalks knows at one tick.
type walkState struct {
	placementChanged, peerReturned bool
	stale                          bool // blocks outside the list may be in more danger than those on it
	allowed                        bool // this node stores blocks, and has rested long enough since the last walk
}

// beginWalk reports whether to walk now, and if so, whether pieces may be missing of which the last walk knew nothing.
func (r *repairList) beginWalk(s walkState) (walk, news bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.walk, r.news = r.walk || s.peerReturned || s.placementChanged, r.news || s.peerReturned
	if walk = r.walk && s.allowed && (s.stale || len(r.entries)-r.lost.n < maxWanted/2); walk {
		news = r.news
		r.walk, r.news = false, false
		r.walked.Store(nil)
	}
	return walk, news
}

// walkFailed has the walk repeated.
func (r *repairList) walkFailed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.walk = true
}

// walkCompleted records that a walk has listed all wants under a placement.
func (r *repairList) walkCompleted(place *placement.Map) {
	r.walks.Add(1)
	r.walked.Store(place)
}

// countRepaired records that a missing piece has been stored.
func (r *repairList) countRepaired(name ids.BlockName, bytes int) {
	r.repaired.Add(1)
	r.repairedBytes.Add(uint64(bytes))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.overflow.Drop(name)
}

// remaining returns how many blocks have yet to be fetched. full says that the list has no room for all of them.
func (r *repairList) remaining() (blocks uint64, full bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.walk && r.walked.Load() != nil { // all are in the list
		r.overflow = blockset.Sample{}
	}
	listed, now := r.missing.n, time.Now()
	for _, w := range r.due {
		if !w.missing && w.due.Before(now) && r.entries[w.name] == w { // otherwise its writer may still be sending it
			listed++
		}
	}
	n, _ := r.overflow.Count()
	return max(uint64(listed), n), r.walk && len(r.entries) >= maxWanted/2
}

// drained reports whether the list is empty although it has all wants under the current placement.
func (r *repairList) drained() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.walked.Load() == r.cfg.Placement() && len(r.entries) == 0 && !r.walk
}

// behind reports whether the list may lack wants, or has a piece that is known to be missing.
func (r *repairList) behind() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.walked.Load() != r.cfg.Placement() || r.walk {
		return true
	}
	for _, w := range r.entries {
		if !w.own && (w.missing || w.damaged || w.copies > 0) { // a walk counts the copies of what it finds missing
			return true
		}
	}
	return false
}

// mayList reports whether a block is on the list, or a walk may yet add it.
func (r *repairList) mayList(name ids.BlockName) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.entries[name] != nil || r.walk || r.walked.Load() != r.cfg.Placement()
}

// tallies returns the counts of the missing and the lost entries.
func (r *repairList) tallies() (missing, lost tally) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.missing, r.lost
}

// totals returns the pieces and bytes that countRepaired has counted.
func (r *repairList) totals() (pieces, bytes uint64) {
	return r.repaired.Load(), r.repairedBytes.Load()
}

// events returns a number that grows with each completed walk and each repaired piece.
func (r *repairList) events() uint64 { return r.walks.Load() + r.repaired.Load() }

// resetOverflow begins a new count of all missing blocks.
func (r *repairList) resetOverflow() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.overflow = blockset.Sample{}
}

// addOverflow adds a block to that count.
func (r *repairList) addOverflow(name ids.BlockName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.overflow.Add(name, 1)
}
