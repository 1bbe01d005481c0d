package localcopy

import (
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxNodes is how many inodes fill a cache of any size. Each takes about a kilobyte of memory.
	maxNodes = 500_000
	// nodeBytes is the least that an inode counts towards the cache's size.
	nodeBytes = 1 << 10
)

// nodeCost returns how many bytes an inode counts in a cache of a size.
func nodeCost(limit int64) int64 { return max(nodeBytes, limit/maxNodes) }

// Evictor frees space. It drops cached content and listings, and deletes the nodes and chunks that no part refers to.
type Evictor struct {
	mu        *sync.Mutex // Copy.mu
	limit     func() int64
	save      func() error // Copy.save
	chunks    *chunkStore
	tree      *tree
	pending   *pendingSet
	undo      *UndoLog
	cache     *Cache
	conflicts *ConflictList
}

// Usage returns how much of the cache the Copy takes, including garbage.
func (e *Evictor) Usage() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.chunks.usage() + int64(e.tree.size())*nodeCost(e.limit())
}

// Victim is a file's content or a directory's listing that can be evicted.
type Victim struct {
	ID    ids.Inode
	Used  int64
	Bytes int64
}

// evictable returns how many bytes the eviction of a node would free. A directory outlasts what is cached in it.
func (e *Evictor) evictable(n *node) (bytes int64, ok bool) {
	if e.pending.inUse(n) || n.Kept || e.cache.frozenNode(n) {
		return 0, false
	}
	for _, child := range n.entries {
		if e.pending.inUse(child) || child.Cur.Data != nil || len(child.entries) > 0 || e.tree.foreign(child) {
			return 0, false
		}
		bytes += nodeCost(e.limit())
	}
	if n.Cur.Data != nil {
		for _, c := range n.Cur.Data.Chunks {
			bytes += int64(e.chunks.length(c))
		}
	}
	return bytes, n.Cur.Data != nil || bytes > 0
}

// Victims returns what can be evicted.
func (e *Evictor) Victims() (list []Victim) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, n := range e.tree.all() {
		if bytes, ok := e.evictable(n); ok {
			list = append(list, Victim{n.ID, n.Used, bytes})
		}
	}
	return list
}

// Evict drops a victim, unless it has been used since. The next Sweep frees its space.
func (e *Evictor) Evict(v Victim) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := e.tree.node(v.ID)
	if n == nil || n.Used != v.Used {
		return
	}
	if _, ok := e.evictable(n); ok {
		for name := range n.entries {
			e.tree.setEntry(Link{n.ID, name}, nil)
		}
		n.Complete = false
		e.tree.setData(n, nil)
	}
}

// Sweep deletes the nodes and chunks that nothing refers to. referenced reports whether the caller still uses an ID.
func (e *Evictor) Sweep(referenced func(ids.Inode) bool) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.cache.dropIdleBases()
	live := make(map[*node]bool, e.tree.size())
	var mark func(*node)
	mark = func(n *node) {
		if n != nil && !live[n] {
			live[n] = true
			mark(e.tree.parent(n))
			for _, child := range n.entries {
				mark(child)
			}
		}
	}
	for id, n := range e.tree.all() {
		if id == e.tree.root() || e.pending.inUse(n) || referenced(id) {
			mark(n)
			mark(e.tree.node(n.Last.Dir))
		}
	}
	e.undo.markNodes(mark)
	for _, c := range e.pending.allChanges() {
		for _, t := range c.Tried {
			mark(e.tree.node(t.ID))
		}
	}
	for id, n := range e.tree.all() {
		if !live[n] {
			e.tree.remove(n)
			e.undo.forgetNode(id)
		}
	}
	e.chunks.sweep(e.markContent)
	return e.save()
}

// markContent passes to mark all content that a part refers to. It first drops that of removed files that nobody uses.
func (e *Evictor) markContent(mark func(*content)) {
	for _, n := range e.tree.all() {
		if !n.alive() && n.Base == nil && n.opens == 0 && n.Cur.Data != nil && n.Last.Name != "" {
			e.tree.setData(n, nil)
		}
		if mark(n.Cur.Data); n.Base != nil {
			mark(n.Base.Data)
		}
		if n.Unstamped != nil {
			mark(n.Unstamped.Data)
		}
		if n.Flushed != nil {
			mark(n.Flushed.Data)
		}
		for _, p := range n.flushing {
			mark(p.Data)
		}
	}
	e.undo.markContent(mark)
	e.conflicts.markContent(mark)
	e.pending.markContent(mark)
}
