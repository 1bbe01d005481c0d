package replicas

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/remotekv"
)

// pinFor is how long views share another node's snapshot and its cached pages. A view may be that much older than the
// replica.
const pinFor = 250 * time.Millisecond

// avoidFor is how long other holders are preferred to one whose snapshot has failed. A node with a hung disk stays alive
// and grants new pins, so nothing else would turn views away from it.
const avoidFor = 10 * time.Minute

// memory is what this node remembers of the volumes that it has read.
type memory struct {
	mu      sync.Mutex
	leaders map[ids.Volume]ids.Node
	floors  map[ids.Volume]uint64 // the least index that a view may have
	pins    map[ids.Volume]*pin
	failed  map[ids.Node]time.Time // when a view of the node has last failed
}

// pin is another node's snapshot of a volume.
type pin struct {
	*remotekv.Reader
	node  ids.Node
	index uint64
	users int // its timer is one
}

func set[V comparable](m *map[ids.Volume]V, v ids.Volume, value V) {
	var zero V
	if value == zero {
		delete(*m, v)
		return
	}
	if *m == nil {
		*m = map[ids.Volume]V{}
	}
	(*m)[v] = value
}

func (m *memory) forget(v ids.Volume) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.leaders, v)
	delete(m.floors, v)
}

func (m *memory) leader(v ids.Volume) ids.Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.leaders[v]
}

func (m *memory) swapLeader(v ids.Volume, old, leader ids.Node) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leaders[v] == old {
		set(&m.leaders, v, leader)
	}
}

func (m *memory) floor(v ids.Volume) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.floors[v]
}

func (m *memory) raiseFloor(v ids.Volume, index uint64) { m.replaceFloor(v, 0, index) }

// replaceFloor records the index of a view that was made for the floor old. The index is lower only after a read
// barrier, if a recovery has shortened the log.
func (m *memory) replaceFloor(v ids.Volume, old, index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := m.floors[v]; now == old || now < index {
		set(&m.floors, v, index)
	}
}

// usePin returns a shared pin that is recent enough, or nil. The caller releases it.
func (m *memory) usePin(v ids.Volume) *pin {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.pins[v]
	if p == nil || p.index < m.floors[v] || p.Err() != nil {
		return nil
	}
	p.users++
	return p
}

// sharePin offers a new pin to other views for pinFor. The caller releases it.
func (m *memory) sharePin(v ids.Volume, p *pin) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p.users = 2
	set(&m.pins, v, p)
	time.AfterFunc(pinFor, func() {
		m.mu.Lock()
		if m.pins[v] == p {
			delete(m.pins, v)
		}
		m.mu.Unlock()
		m.release(p)
	})
}

// avoid notes that a view of a node has failed.
func (m *memory) avoid(n ids.Node) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed == nil {
		m.failed = map[ids.Node]time.Time{}
	}
	m.failed[n] = time.Now()
}

// failedLast moves the nodes whose views have failed to the end, in the order of their failures.
func (m *memory) failedLast(nodes []ids.Node) []ids.Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.failed, func(_ ids.Node, at time.Time) bool { return time.Since(at) >= avoidFor })
	slices.SortStableFunc(nodes, func(a, b ids.Node) int { return m.failed[a].Compare(m.failed[b]) })
	return nodes
}

func (m *memory) release(p *pin) {
	if p.Err() != nil {
		m.avoid(p.node)
	}
	m.mu.Lock()
	p.users--
	unused := p.users == 0
	m.mu.Unlock()
	if unused {
		p.Close()
	}
}
