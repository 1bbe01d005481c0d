package diskcache

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
)

const (
	// maxDemands bounds the blocks for which reads that missed the cache are counted. They take about 2 MB.
	maxDemands = 1 << 15
	// randomDiscount is how many times less the bytes of a random read count. Fetching its block then adds at most a
	// quarter to the bytes that such reads have moved, even if the cache cannot keep it.
	randomDiscount = 4
	// A client or a site fetches a block whole once it has waited wholeAfter for at least leastWaits ranges of it. Over a
	// long distance, each range takes nearly as long as the block.
	wholeAfter = 250 * time.Millisecond
	leastWaits = 16
)

// demand describes a block that has been read by range from other nodes.
type demand struct{ size, read int32 }

// ReadRange fills a range from a cached block, and reports whether it has. It reads the whole file only if it does not
// remember the block's page checksums, as after a restart, or if they do not match.
func (c *Cache) ReadRange(r *blockrange.Range) bool {
	c.mu.Lock()
	queued, onDisk := c.queued.use(r.Name), c.files.use(r.Name) != nil || !c.loaded
	c.mu.Unlock()
	if queued == nil && !onDisk {
		c.count.misses.Add(1)
		return false
	}
	if queued == nil && c.readPages(r) {
		c.count.hits.Add(1)
		return true
	}
	buf := blockrange.NewBuffer(ids.MaxBlock)
	defer buf.Release()
	data, ok := c.Get(r.Name, buf.Bytes)
	if !ok {
		return false
	}
	c.tables.Add(r.Name, data)
	return r.Fill(data) == nil
}

func (c *Cache) readPages(r *blockrange.Range) bool {
	table, size := c.tables.Get(r.Name)
	if table == nil {
		return false
	}
	f, err := c.cfg.FS.Open(c.path(r.Name))
	if err != nil {
		return false
	}
	defer f.Close()
	disk.Touch(f)
	return blockrange.Stored{Name: r.Name, File: f, Size: size, Table: table}.Read(int(r.From), r.Dst) == nil
}

// RecordRange counts a range that came from another node. Its block has at most size bytes.
func (c *Cache) RecordRange(r *blockrange.Range, size int) { c.recordRange(r, size, 0) }

// recordRange is RecordRange for a range that counts as at least so many bytes.
func (c *Cache) recordRange(r *blockrange.Range, size, least int) {
	weight := len(r.Dst)
	if r.Expected == 0 {
		weight /= randomDiscount
	}
	if weight = max(weight, least); c.cfg.Limit == 0 {
		weight = 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d, known := c.demands[r.Name]
	if !known && len(c.demands) == maxDemands {
		for other := range c.demands {
			delete(c.demands, other)
			break
		}
	}
	c.demands[r.Name] = demand{int32(size), d.read + int32(weight)}
}

// WantsWhole reports whether a range's block should be fetched whole: it has been read more than once over, or is known
// to be little larger than what the reader needs. The count then begins anew.
func (c *Cache) WantsWhole(r *blockrange.Range) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	d, known := c.demands[r.Name]
	if !known || d.read < d.size && !r.Most(int(d.size)) {
		return false
	}
	delete(c.demands, r.Name)
	return true
}

// ReadRanges implements blockrange.Reader. A block is an extent here, so a sequential reader needs all of it.
func (b Blocks) ReadRanges(ctx context.Context, ranges []blockrange.Range) (failed int, err error) {
	for i := range ranges {
		if err := b.readRange(ctx, &ranges[i]); err != nil {
			return i, err
		}
	}
	return 0, nil
}

func (b Blocks) readRange(ctx context.Context, r *blockrange.Range) error {
	c := b.cache
	if data := c.fromMemory(r.Name); data != nil {
		return r.Fill(data)
	}
	if c.ReadRange(r) {
		return nil
	}
	if r.Expected > 0 || c.WantsWhole(r) {
		data, err := b.fetch(ctx, r.Name)
		if err != nil {
			return err
		}
		return r.Fill(data)
	}
	began := time.Now()
	err := blockrange.ReadOne(ctx, b.source, *r)
	if err == nil {
		waited := min(time.Since(began), wholeAfter/leastWaits)
		c.recordRange(r, ids.MaxBlock, int(waited*ids.MaxBlock/wholeAfter))
	}
	return err
}
