package load

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Forget is the age at which a node's sample is dropped.
const Forget = 10 * time.Second

// settle is the time after which a sample that arrives must have been taken
// after a placement: the interval of samples and the spreading of one. Until
// then a job may be counted twice, which errs towards spreading.
const settle = Every + 300*time.Millisecond

// Table keeps the latest load of every node. It is safe for concurrent use.
type Table struct {
	mu     sync.Mutex
	nodes  map[ids.Node]*entry
	limit  policy.Limit
	lastAt clock.Instant // of limit
}

type entry struct {
	load    policy.Load
	at      clock.Instant // of arrival
	known   bool          // a sample has come
	pending []*placement
}

type placement struct {
	at     clock.Instant
	demand policy.Demand
}

// NewTable returns an empty table.
func NewTable() *Table { return &Table{nodes: map[ids.Node]*entry{}} }

// Put takes the sample of a node, which arrived now. It must be newer than the
// one before.
func (t *Table) Put(now clock.Instant, l policy.Load) {
	if l.Node == 0 {
		return
	}
	l.Age, l.PendingJobs, l.PendingMemory = 0, 0, 0
	t.mu.Lock()
	defer t.mu.Unlock()
	var dt time.Duration
	if t.lastAt != 0 {
		dt = max(now.Sub(t.lastAt), 0)
	}
	t.lastAt = max(t.lastAt, now)
	t.limit.Observe(l.Sharers(), dt)
	e := t.entry(l.Node)
	e.load, e.at, e.known = l, now, true
	e.pending = slices.DeleteFunc(e.pending, func(p *placement) bool { return now.Sub(p.at) >= settle })
}

// Placed notes that this home has just sent a job to n. It counts there until a
// sample must have seen it, or until done is called: the job was refused, or has
// ended. done may be called more than once.
func (t *Table) Placed(now clock.Instant, n ids.Node, d policy.Demand) (done func()) {
	p := &placement{now, d}
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entry(n)
	e.pending = append(e.pending, p)
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if e := t.nodes[n]; e != nil {
			e.pending = slices.DeleteFunc(e.pending, func(q *placement) bool { return q == p })
			if !e.known && len(e.pending) == 0 {
				delete(t.nodes, n)
			}
		}
	}
}

// Remove forgets a node that has left or died.
func (t *Table) Remove(n ids.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.nodes, n)
}

// Snapshot returns the loads in order of node, with ages and pending placements:
// what policy.Inputs wants. Stale ones are among them (policy.Load.Stale tells);
// those older than Forget are dropped for good.
func (t *Table) Snapshot(now clock.Instant) []policy.Load {
	t.mu.Lock()
	defer t.mu.Unlock()
	ls := make([]policy.Load, 0, len(t.nodes))
	for n, e := range t.nodes {
		if !e.known {
			continue // placed there by name before any sample came
		}
		if now.Sub(e.at) > Forget {
			delete(t.nodes, n)
			continue
		}
		ls = append(ls, e.current(now))
	}
	slices.SortFunc(ls, func(a, b policy.Load) int { return cmp.Compare(a.Node, b.Node) })
	return ls
}

// Get returns one node's part of Snapshot.
func (t *Table) Get(now clock.Instant, n ids.Node) (policy.Load, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.nodes[n]; e != nil && e.known && now.Sub(e.at) <= Forget {
		return e.current(now), true
	}
	return policy.Load{}, false
}

func (e *entry) current(now clock.Instant) policy.Load {
	l := e.load
	l.Age = max(now.Sub(e.at), 0)
	for _, p := range e.pending {
		l.PendingJobs += cmp.Or(p.demand.CPUs, 1)
		l.PendingMemory += p.demand.Memory
	}
	return l
}

// Limit returns the limit of the CPU's load for policy.Inputs.
func (t *Table) Limit() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limit.Value()
}

func (t *Table) entry(n ids.Node) *entry {
	e := t.nodes[n]
	if e == nil {
		e = &entry{}
		t.nodes[n] = e
	}
	return e
}
