package blockrange

import (
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxTableBytes bounds the memory of one Tables. It covers 14 GiB of full blocks.
	maxTableBytes = 16 << 20
	// tableCost is roughly the bytes that a table takes beside its checksums.
	tableCost = 128
)

// Tables keeps in memory the tables of blocks that are stored without one. When it is full, it forgets arbitrary
// ones. The zero value is empty, and its methods may be called concurrently.
type Tables struct {
	mu     sync.RWMutex
	byName map[ids.BlockName]remembered
	bytes  int
}

type remembered struct {
	table Table
	size  int
}

// Get returns a block's table and size, or nil.
func (ts *Tables) Get(name ids.BlockName) (t Table, size int) {
	ts.mu.RLock()
	defer ts.mu.RUnlock()
	r := ts.byName[name]
	return r.table, r.size
}

// Add remembers the table of a verified block.
func (ts *Tables) Add(name ids.BlockName, data []byte) {
	t := NewTable(name, data)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.remove(name)
	for other := range ts.byName {
		if ts.bytes+len(t)+tableCost <= maxTableBytes {
			break
		}
		ts.remove(other)
	}
	if ts.byName == nil {
		ts.byName = map[ids.BlockName]remembered{}
	}
	ts.byName[name], ts.bytes = remembered{t, len(data)}, ts.bytes+len(t)+tableCost
}

// Remove forgets a block's table.
func (ts *Tables) Remove(name ids.BlockName) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.remove(name)
}

func (ts *Tables) remove(name ids.BlockName) {
	if r, ok := ts.byName[name]; ok {
		ts.bytes -= len(r.table) + tableCost
		delete(ts.byName, name)
	}
}
