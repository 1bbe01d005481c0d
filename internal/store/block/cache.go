package block

import (
	"bytes"
	"container/list"
	"sync"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/ids"
)

// hold returns a buffer for data, which was read into memory or lies elsewhere. It takes over the reference to memory,
// which may be nil.
func hold(data []byte, memory *buffer.Buffer) *buffer.Buffer {
	switch {
	case memory == nil || len(data) == 0 || &data[0] != &memory.Data[0]:
		return buffer.Of(data) // memory is not released, because an abandoned read may still write there
	case len(data) < len(memory.Data)/2: // not worth that memory for as long as it is cached
		defer memory.Release()
		return buffer.Of(bytes.Clone(data))
	}
	memory.Data = data
	return memory
}

// cache holds verified blocks, the least recently used go first.
type cache struct {
	max int64

	mu     sync.Mutex
	size   int64
	byName map[ids.BlockName]*list.Element
	recent list.List // of *cached, the latest first
}

type cached struct {
	name ids.BlockName
	*buffer.Buffer
}

// cachedCost is what an entry costs beside its bytes, roughly.
const cachedCost = 200

func (c *cache) init(max int64) {
	c.max = max
	c.byName = map[ids.BlockName]*list.Element{}
}

// get returns the block, with a reference for the caller; nil: it is not here.
func (c *cache) get(name ids.BlockName) *buffer.Buffer {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.byName[name]
	if e == nil {
		return nil
	}
	c.recent.MoveToFront(e)
	h := e.Value.(*cached).Buffer
	h.Retain()
	return h
}

// put keeps the block, to which the caller has a reference.
func (c *cache) put(name ids.BlockName, h *buffer.Buffer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName[name] != nil {
		return
	}
	h.Retain()
	c.byName[name] = c.recent.PushFront(&cached{name, h})
	c.size += int64(cap(h.Data)) + cachedCost
	for c.size > c.max && c.recent.Len() > 0 {
		e := c.recent.Back()
		old := c.recent.Remove(e).(*cached)
		delete(c.byName, old.name)
		c.size -= int64(cap(old.Data)) + cachedCost
		old.Release()
	}
}
