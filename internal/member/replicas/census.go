package replicas

import (
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Census sums up the volumes' placements in the catalog. Nodes with a count of 0 are left out.
type Census struct {
	Volumes  int
	Planned  map[ids.Node]int // replicas that a node is to have
	Listed   map[ids.Node]int // replicas that it has or is getting
	Shedding int              // volumes that are still on every node, and have a target
}

// census keeps a Census up to date, at a cost that follows the changes.
type census struct {
	mu      sync.Mutex
	sums    Census
	version uint64
	counted map[ids.Volume]*state.Placement
}

// Census returns the current sums.
func (rs *Set) Census() Census {
	c := &rs.census
	c.mu.Lock()
	defer c.mu.Unlock()
	changed, version, all := rs.cfg.Catalog.VolumesChanged(c.version)
	if c.version = version; all {
		c.reset()
		for _, v := range rs.cfg.Catalog.AllVolumes() {
			c.put(v, true)
		}
	}
	for _, id := range changed {
		v, listed := rs.Record(id)
		v.ID = id
		c.put(v, listed)
	}
	sums := c.sums
	sums.Planned, sums.Listed = maps.Clone(sums.Planned), maps.Clone(sums.Listed)
	return sums
}

func (c *census) reset() {
	c.sums, c.counted = Census{Planned: map[ids.Node]int{}, Listed: map[ids.Node]int{}}, map[ids.Volume]*state.Placement{}
}

func (c *census) put(v state.Volume, listed bool) {
	if was := c.counted[v.ID]; was != nil {
		c.sums.add(was, -1)
		delete(c.counted, v.ID)
	}
	if listed {
		c.counted[v.ID] = new(v.Placement)
		c.sums.add(&v.Placement, 1)
	}
}

func (c *Census) add(p *state.Placement, sign int) {
	count := func(sums map[ids.Node]int, nodes []ids.Node) {
		for _, n := range nodes {
			if sums[n] += sign; sums[n] == 0 {
				delete(sums, n)
			}
		}
	}
	count(c.Planned, p.Planned())
	count(c.Listed, slices.Concat(p.Voters, p.Incoming))
	if c.Volumes += sign; p.Everywhere() && len(p.Target) > 0 {
		c.Shedding += sign
	}
}
