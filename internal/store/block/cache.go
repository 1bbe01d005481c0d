package block

import (
	"bytes"
	"container/list"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
)

// spare are buffers that the own store's blocks are read to. To touch new memory costs more
// than to read a block and to hash it.
var spare = sync.Pool{New: func() any { return new([ids.MaxBlock]byte) }}

// held is a block in memory. Nobody changes its data.
type held struct {
	data []byte
	buf  *[ids.MaxBlock]byte // where data lies, to be spare when nobody uses it any more; nil: elsewhere
	uses atomic.Int32        // who does not let it go leaves it to the collector
}

// hold returns data, used once. If it lies in buf nobody else may have that.
func hold(data []byte, buf *[ids.MaxBlock]byte) *held {
	h := &held{data: data}
	switch {
	case buf == nil || len(data) == 0 || &data[0] != &buf[0]:
	case len(data) < len(buf)/2: // not worth a buffer for as long as it is cached
		h.data = bytes.Clone(data)
		spare.Put(buf)
	default:
		h.buf = buf
	}
	h.uses.Store(1)
	return h
}

func (h *held) release() {
	if h.uses.Add(-1) == 0 && h.buf != nil {
		spare.Put(h.buf)
	}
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
	*held
}

// cachedCost is what an entry costs beside its bytes, roughly.
const cachedCost = 200

func (c *cache) init(max int64) {
	c.max = max
	c.byName = map[ids.BlockName]*list.Element{}
}

// get returns the block, used once for the caller; nil: it is not here.
func (c *cache) get(name ids.BlockName) *held {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.byName[name]
	if e == nil {
		return nil
	}
	c.recent.MoveToFront(e)
	h := e.Value.(*cached).held
	h.uses.Add(1)
	return h
}

// put keeps the block, which the caller uses.
func (c *cache) put(name ids.BlockName, h *held) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName[name] != nil {
		return
	}
	h.uses.Add(1)
	c.byName[name] = c.recent.PushFront(&cached{name, h})
	c.size += int64(cap(h.data)) + cachedCost
	for c.size > c.max && c.recent.Len() > 0 {
		e := c.recent.Back()
		old := c.recent.Remove(e).(*cached)
		delete(c.byName, old.name)
		c.size -= int64(cap(old.data)) + cachedCost
		old.release()
	}
}
