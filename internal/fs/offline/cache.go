package offline

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

const (
	// autoFile is the size of the largest file that is cached merely because it was opened.
	autoFile = 32 << 20
	// autoEntries is the same for the entries of a directory.
	autoEntries = 10_000
	// maxQueued bounds the nodes that wait to be cached. Further ones are queued again at their next use.
	maxQueued = 1 << 16
	// queueTries is how often the fetch of a node that keeps changing is tried.
	queueTries = 20
	// trimEvery is how often the cache's size is checked.
	trimEvery = time.Second
	// sweepEvery is how often garbage is collected while the cache neither is full nor grows much.
	sweepEvery = time.Minute
	// sweepGrowth is the growth, in bytes, that starts a collection earlier. A large cache must also grow by an eighth.
	sweepGrowth = 32 << 20
	// trimRounds bounds the evictions of one check. Each round can free one more level of directories.
	trimRounds = 8
)

// fetchQueue lists the nodes that programs have used, and that should be cached.
type fetchQueue struct {
	wake  notify.Signal
	mu    sync.Mutex
	tries map[ids.Inode]int
}

func (q *fetchQueue) add(id ids.Inode) { q.retry(id, 0) }

func (q *fetchQueue) retry(id ids.Inode, tries int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.tries == nil {
		q.tries = map[ids.Inode]int{}
	}
	if len(q.tries) < maxQueued && tries < queueTries {
		q.tries[id] = tries
		q.wake.Notify()
	}
}

func (q *fetchQueue) take() (all map[ids.Inode]int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	all, q.tries = q.tries, nil
	return all
}

// want caches a node in the background.
func (v *volume) want(id ids.Inode) {
	if !v.local.View.Fresh(id) {
		v.fetches.add(id)
	}
}

func (v *volume) worthCaching(id ids.Inode) bool {
	a, _ := v.local.View.Stat(id) // Fill finds out about an unknown node
	if a.Mode&syscall.S_IFMT == syscall.S_IFDIR {
		return a.Size <= autoEntries
	}
	return int64(a.Size) <= min(autoFile, v.t.cfg.Limit()/8)
}

// demand is online for a program that waits. Background fetches pause meanwhile.
func (v *volume) demand(ctx context.Context, f func(context.Context) error) error {
	v.t.demands.Add(1)
	defer v.t.demands.Add(-1)
	return v.online(ctx, f)
}

type backgroundKey struct{}

// background marks the reads of a context as those that nobody waits for.
func background(ctx context.Context) context.Context {
	return context.WithValue(ctx, backgroundKey{}, true)
}

func (v *volume) runFetches(ctx context.Context) {
	for ctx = background(ctx); ; clock.Sleep(ctx, tick) {
		select {
		case <-v.fetches.wake:
		case <-ctx.Done():
			return
		}
		queued := v.fetches.take()
		for _, id := range slices.Sorted(maps.Keys(queued)) {
			if ctx.Err() != nil || !v.worthCaching(id) && !v.local.View.Cached(id) {
				continue
			}
			if err := v.online(ctx, func(ctx context.Context) error { return v.local.Fetcher.Fill(ctx, id) }); errs.Has(err, errs.Busy) {
				v.fetches.retry(id, queued[id]+1)
			}
		}
	}
}

func (t *Tree) usage() (bytes int64) {
	for _, v := range t.all() {
		bytes += v.local.Evictor.Usage()
	}
	return bytes
}

// target is the size to which a full cache shrinks, and the most that the hoard may take.
func (t *Tree) target() int64 { return t.cfg.Limit() / 10 * 9 }

func (t *Tree) runTrim(ctx context.Context) {
	defer t.cfg.Reserve(0)
	var swept int64
	for last := clock.Now(); ctx.Err() == nil; clock.Sleep(ctx, trimEvery) {
		used := t.usage()
		if used > max(t.cfg.Limit(), swept) || used-swept > max(sweepGrowth, swept/8) || clock.Now().Sub(last) > sweepEvery {
			t.trim()
			swept, last = t.usage(), clock.Now()
		}
		t.cfg.Reserve(t.usage())
	}
}

// trim collects garbage, and evicts what was least recently used until the caches fit.
func (t *Tree) trim() {
	for round := 0; ; round++ {
		for _, v := range t.all() {
			_ = v.local.Evictor.Sweep(func(id ids.Inode) bool { return v.refs.get(id).count > 0 }) // the next save reports a failure
		}
		if t.usage() <= t.cfg.Limit() || round == trimRounds {
			return
		}
		var victims []localcopy.Victim
		for _, v := range t.all() {
			victims = append(victims, v.local.Evictor.Victims()...)
		}
		if len(victims) == 0 {
			return
		}
		slices.SortFunc(victims, func(a, b localcopy.Victim) int { return cmp.Compare(a.Used, b.Used) })
		for excess := t.usage() - t.target(); excess > 0 && len(victims) > 0; victims = victims[1:] {
			if v := t.of(victims[0].ID); v != nil {
				v.local.Evictor.Evict(victims[0])
			}
			excess -= victims[0].Bytes
		}
	}
}
