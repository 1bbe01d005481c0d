package mirror

import (
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxNodes is how many inodes fill a cache of any size. Each takes about a kilobyte of memory.
	maxNodes = 500_000
	// nodeBytes is the least that an inode counts towards the cache's size.
	nodeBytes = 1 << 10
)

func (m *Mirror) nodeCost() int64 { return max(nodeBytes, m.cfg.Limit()/maxNodes) }

// Usage returns how much of the cache the Mirror takes, including garbage.
func (m *Mirror) Usage() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.store.bytes + int64(len(m.nodes))*m.nodeCost()
}

// Victim is a file's content or a directory's listing that can be evicted.
type Victim struct {
	ID    ids.Inode
	Used  int64
	Bytes int64
}

func (m *Mirror) inUse(n *node) bool {
	return n.Base != nil || n.opens+n.following+n.changing > 0 || m.planned[n.ID]
}

// evictable returns how many bytes the eviction of a node would free. A directory outlasts what is cached in it.
func (m *Mirror) evictable(n *node) (bytes int64, ok bool) {
	if m.inUse(n) || n.Kept || m.frozenNode(n) {
		return 0, false
	}
	for _, child := range n.entries {
		if m.inUse(child) || child.Cur.Data != nil || len(child.entries) > 0 || m.foreign(child) {
			return 0, false
		}
		bytes += m.nodeCost()
	}
	if n.Cur.Data != nil {
		for _, c := range n.Cur.Data.Chunks {
			bytes += int64(m.store.lengths[c])
		}
	}
	return bytes, n.Cur.Data != nil || bytes > 0
}

// Victims returns what can be evicted.
func (m *Mirror) Victims() (list []Victim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		if bytes, ok := m.evictable(n); ok {
			list = append(list, Victim{n.ID, n.Used, bytes})
		}
	}
	return list
}

// Evict drops a victim, unless it has been used since. The next Sweep frees its space.
func (m *Mirror) Evict(v Victim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[v.ID]
	if n == nil || n.Used != v.Used {
		return
	}
	if _, ok := m.evictable(n); ok {
		for name := range n.entries {
			m.setEntry(Link{n.ID, name}, nil)
		}
		n.Complete = false
		m.setData(n, nil)
	}
}

// Sweep deletes the nodes and chunks that nothing refers to. referenced reports whether the caller still uses an ID.
func (m *Mirror) Sweep(referenced func(ids.Inode) bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tidy()
	live := make(map[*node]bool, len(m.nodes))
	var mark func(*node)
	mark = func(n *node) {
		if n != nil && !live[n] {
			live[n] = true
			mark(m.parent(n))
			for _, child := range n.entries {
				mark(child)
			}
		}
	}
	for id, n := range m.nodes {
		if id == m.cfg.Volume.Root() || m.inUse(n) || referenced(id) {
			mark(n)
			mark(m.nodes[n.Last.Dir])
		}
	}
	m.Undo.markNodes(mark)
	for _, c := range m.changes {
		for _, t := range c.Tried {
			mark(m.nodes[t.ID])
		}
	}
	for id, n := range m.nodes {
		if live[n] {
			continue
		}
		for name := range n.entries {
			m.setEntry(Link{id, name}, nil)
		}
		m.bind(n, 0)
		m.setData(n, nil)
		delete(m.nodes, id)
		delete(m.Undo.added, id)
	}
	m.sweepChunks()
	return m.save()
}

func (m *Mirror) sweepChunks() {
	s := m.store
	live := make(map[uint64]bool, len(s.lengths))
	mark := func(c *content) {
		if c != nil {
			for _, chunk := range c.Chunks {
				live[chunk] = true
			}
		}
	}
	for _, n := range m.nodes {
		if !n.alive() && n.Base == nil && n.opens == 0 && n.Cur.Data != nil && n.Last.Name != "" {
			m.setData(n, nil)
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
	m.Undo.markContent(mark)
	for c := range s.held {
		mark(c)
	}
	for _, c := range m.head.conflicts {
		mark(c.Base)
	}
	if m.head.Intent != nil {
		for _, e := range m.head.Intent.Effects {
			if e.Sent != nil {
				mark(e.Sent.Data)
			}
		}
	}
	for chunk, length := range s.lengths {
		if !live[chunk] {
			s.put(tagLength, chunk, "", nil)
			s.put(tagChunk, chunk, "", nil)
			s.bytes -= int64(length)
			delete(s.lengths, chunk)
		}
	}
}
