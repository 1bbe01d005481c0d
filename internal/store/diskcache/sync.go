package diskcache

import (
	"context"
	"errors"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
)

// maxSyncDelay is how long syncing waits for a pause in the arrival of blocks, so as not to slow their reader.
const maxSyncDelay = 10 * time.Second

// runSync makes new files durable until ctx ends.
func (c *Cache) runSync(ctx context.Context) {
	for before, last := 0, time.Now(); clock.Sleep(ctx, checkEvery); {
		c.mu.Lock()
		n := c.unsynced.order.Len()
		c.mu.Unlock()
		if n > before && time.Since(last) < maxSyncDelay {
			before = n
			continue
		}
		if n > 0 {
			c.syncFiles(ctx, n)
		}
		before, last = 0, time.Now()
	}
}

// syncFiles syncs the n oldest new files. It takes one at a time, so that the Raft logs wait for little.
func (c *Cache) syncFiles(ctx context.Context, n int) {
	for ; n > 0 && ctx.Err() == nil; n-- {
		c.mu.Lock()
		e := c.unsynced.oldest()
		if e == nil {
			c.mu.Unlock()
			break
		}
		c.unsynced.remove(e.name)
		c.mu.Unlock()
		f, err := c.cfg.FS.Open(c.path(e.name))
		if err == nil {
			err = errors.Join(disk.SyncData(f), f.Close())
		}
		c.report(err)
	}
	c.report(disk.SyncDir(c.cfg.FS, c.cfg.Dir))
}
