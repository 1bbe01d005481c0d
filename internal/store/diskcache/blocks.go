package diskcache

import (
	"bytes"
	"context"

	"github.com/unum-os/unum/internal/base/ids"
)

// maxMemory bounds the bytes that all Blocks of a cache keep in memory, so that small reads do not
// load and verify a whole block each.
const maxMemory = 32 << 20

// Source stores and fetches blocks on other nodes. Nobody changes the bytes that Get has returned.
type Source interface {
	Put(ctx context.Context, data []byte) (ids.BlockName, error)
	PutAgain(ctx context.Context, data []byte) (ids.BlockName, error)
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
}

// Blocks is a Source behind the cache, for a node without a block store. Writes always reach the source.
type Blocks struct {
	cache  *Cache
	source Source
}

// Wrap caches what is read from a source or written to it.
func (c *Cache) Wrap(s Source) Blocks { return Blocks{c, s} }

// Get asks memory, the disk and then the source.
func (b Blocks) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	if data := b.cache.fromMemory(name); data != nil {
		return data, nil
	}
	if data, ok := b.cache.Get(name, nil); ok {
		b.cache.toMemory(name, data)
		return data, nil
	}
	return b.fetch(ctx, name)
}

// fetch gets a block from the source, and caches it.
func (b Blocks) fetch(ctx context.Context, name ids.BlockName) ([]byte, error) {
	data, err := b.source.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	b.cache.Put(name, data)
	b.cache.toMemory(name, data)
	return data, nil
}

func (c *Cache) fromMemory(name ids.BlockName) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.files.use(name)
	if e := c.memory.use(name); e != nil {
		return e.data
	}
	return nil
}

func (c *Cache) toMemory(name ids.BlockName, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memory.add(&entry{name, occupied(int64(cap(data))), data})
	for c.memory.bytes > maxMemory {
		c.memory.remove(c.memory.oldest().name)
	}
}

// Put stores a block at the source, and caches a copy.
func (b Blocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	name, err := b.source.Put(ctx, data)
	if err == nil {
		b.cache.Put(name, bytes.Clone(data))
	}
	return name, err
}

// PutAgain is the source's.
func (b Blocks) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.source.PutAgain(ctx, data)
}
