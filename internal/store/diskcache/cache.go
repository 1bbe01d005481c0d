package diskcache

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
)

const (
	// maxQueued bounds the bytes that wait to be written. Further blocks are not cached.
	maxQueued = 64 << 20
	// leastFree and mostFree bound the tenth of the disk that the cache leaves free, in bytes. Job output,
	// file writes and the health check all have lower thresholds.
	leastFree, mostFree = 1 << 30, 4 << 30
	// bytesPerFile is the part of the limit that allows one file. It bounds the index and the inodes.
	bytesPerFile = 32 << 10
	// checkEvery is how often an idle cache looks at the disk's free space.
	checkEvery = time.Second
	// drainLimit is how long a stopping cache continues to write queued blocks.
	drainLimit = time.Second
)

// Config configures a Cache.
type Config struct {
	Dir   string // created when needed; its parent must exist
	FS    disk.FS
	Limit int64 // bytes; 0 keeps no blocks on disk
	Log   *slog.Logger
}

// Cache is a node's disk cache. Its methods may be called concurrently, also before and after Run.
type Cache struct {
	cfg    Config
	wake   chan struct{}
	count  counters
	tables blockrange.Tables // of files; see ReadRange

	mu       sync.Mutex
	loaded   bool // files is complete; until then, Get asks the disk
	files    lru
	unsynced lru // a subset of files
	queued   lru
	memory   lru // see Blocks
	reserved map[string]int64
	demands  map[ids.BlockName]demand
}

// New returns a cache without touching the disk.
func New(cfg Config) *Cache {
	return &Cache{cfg: cfg, wake: make(chan struct{}, 1), reserved: map[string]int64{}, demands: map[ids.BlockName]demand{}}
}

// Limit returns the configured size, which blocks and reservations share. The disk may have less space.
func (c *Cache) Limit() int64 { return c.cfg.Limit }

// Reserve sets how many bytes of the limit another store occupies. The cache shrinks in the background.
func (c *Cache) Reserve(owner string, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reserved[owner] = max(bytes, 0)
	c.notify()
}

// Reserved returns the sum of all reservations.
func (c *Cache) Reserved() (bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.reserved {
		bytes += n
	}
	return bytes
}

// Size returns the disk space of the cached blocks, which the cache gives up when the disk fills.
func (c *Cache) Size() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.files.bytes
}

func (c *Cache) notify() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Get returns a block, which nobody may change. It may use buf, which can be nil.
func (c *Cache) Get(name ids.BlockName, buf []byte) (data []byte, ok bool) {
	c.mu.Lock()
	queued, onDisk := c.queued.use(name), c.files.use(name) != nil || !c.loaded
	c.mu.Unlock()
	if queued != nil {
		data = queued.data
	} else if onDisk {
		var err error
		if data, err = c.readFile(name, buf); err != nil {
			c.report(err)
			c.Remove(name)
		}
	}
	if data == nil {
		c.count.misses.Add(1)
		return nil, false
	}
	c.count.hits.Add(1)
	return data, true
}

// Put offers a block to the cache. Nobody may change data afterwards.
func (c *Cache) Put(name ids.BlockName, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch size := occupied(int64(len(data)) + trailerSize); {
	case c.cfg.Limit == 0 || len(data) == 0 || len(data) > ids.MaxBlock || c.files.use(name) != nil || c.queued.has(name):
	case c.queued.bytes+size > maxQueued:
		c.count.skipped.Add(1)
	default:
		c.queued.add(&entry{name, size, data})
		c.notify()
	}
}

// Remove deletes a block from the disk.
func (c *Cache) Remove(name ids.BlockName) {
	c.mu.Lock()
	onDisk := c.files.has(name) || !c.loaded
	c.files.remove(name)
	c.unsynced.remove(name)
	c.queued.remove(name)
	c.mu.Unlock()
	c.tables.Remove(name)
	if onDisk {
		c.removeFile(name)
	}
}

// Run indexes the files of earlier runs, and then writes and evicts blocks until ctx ends.
func (c *Cache) Run(ctx context.Context) error {
	for !c.load(ctx) {
		if !clock.Sleep(ctx, checkEvery) {
			return nil
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { c.runSync(ctx) })
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		if c.writeNext() {
			continue
		}
		c.makeRoom(0)
		select {
		case <-c.wake:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	for began := time.Now(); time.Since(began) < drainLimit && c.writeNext(); {
	}
	return nil
}

func (c *Cache) load(ctx context.Context) bool {
	entries, err := c.scan(ctx)
	if ctx.Err() == nil {
		c.report(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range entries {
		c.files.add(e)
	}
	c.loaded = err == nil
	return c.loaded
}

// writeNext handles one queued block, and reports whether there was one.
func (c *Cache) writeNext() bool {
	c.mu.Lock()
	e := c.queued.oldest()
	c.mu.Unlock()
	if e == nil {
		return false
	}
	written := false
	if c.makeRoom(e.size) {
		err := c.writeFile(e.name, e.data)
		c.report(err)
		if written = err == nil; written {
			c.tables.Add(e.name, e.data)
		}
	}
	c.mu.Lock()
	keep := written && c.queued.has(e.name) // else it was removed meanwhile
	if c.queued.remove(e.name); keep {
		c.files.add(&entry{name: e.name, size: e.size})
		c.unsynced.add(&entry{name: e.name})
	}
	c.mu.Unlock()
	if !keep {
		c.count.skipped.Add(1)
		c.removeFile(e.name)
	}
	return true
}

// Room returns how many bytes an owner may reserve in all, if the blocks give way. Unlike Limit, it takes the other
// owners and the disk's free space into account.
func (c *Cache) Room(owner string) int64 {
	c.mu.Lock()
	own := c.reserved[owner]
	c.mu.Unlock()
	return own + c.room(c.Size())
}

// room returns how many bytes the blocks, which now have this size, may occupy.
func (c *Cache) room(size int64) int64 {
	room := c.cfg.Limit - c.Reserved()
	u, err := c.cfg.FS.GetDiskUsage(filepath.Dir(c.cfg.Dir))
	if err != nil {
		c.report(err)
		return min(room, size)
	}
	return min(room, size+int64(u.AvailBytes)-min(max(int64(u.TotalBytes/10), leastFree), mostFree))
}

// makeRoom evicts blocks until the rest and need more bytes fit, and reports whether they do.
func (c *Cache) makeRoom(need int64) bool {
	size := c.Size()
	if size+need == 0 {
		return true
	}
	room := c.room(size)
	fits := need <= room
	if fits {
		room -= need
	}
	for {
		c.mu.Lock()
		e := c.files.oldest()
		full := c.files.bytes > room || int64(c.files.order.Len()) > c.cfg.Limit/bytesPerFile
		c.mu.Unlock()
		if e == nil || !full {
			return fits
		}
		c.Remove(e.name)
		c.count.evicted.Add(1)
	}
}

// report counts an error, and logs ever fewer of them. A missing file is no error.
func (c *Cache) report(err error) {
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return
	}
	if n := c.count.errors.Add(1); n&(n-1) == 0 {
		c.cfg.Log.Warn("cannot use a file of the disk cache", "err", err, "errors", n)
	}
}
