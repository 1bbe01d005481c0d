package volumes

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// tidyBytes is how much inline data must have moved to blocks before its space in the metadata is reclaimed.
	tidyBytes = 64 << 20
	// tidySpan is how many consecutive inodes are reclaimed together.
	tidySpan = 1 << 12
	// tidyLeast is the fewest moved bytes for which a span is read. Pebble's own compactions reclaim the rest.
	tidyLeast = 1 << 20
	// tidyFresh is how long after a file's last change its inline data is probably still in a memtable or in the
	// newest tables, where Pebble's own work removes it.
	tidyFresh = 10 * time.Second
	// tidyDelay lets a burst of moves finish first.
	tidyDelay = time.Minute
	// tidyRest is how many times longer the tidier rests than it works.
	tidyRest = 3
	// tidyNap is how long it rests at most: the machine may have been paused while it worked.
	tidyNap = time.Minute
)

// Tidier reclaims the space that inline data took in this node's metadata. It reads only the spans of inodes whose data
// has moved. A restart forgets them, which leaves their space to Pebble's own compactions.
type Tidier struct {
	db   *pebble.DB
	log  *slog.Logger
	wake chan struct{}

	mu    sync.Mutex
	spans map[ids.Inode]uint64 // moved bytes, by the span's first inode
	bytes uint64
}

// NewTidier creates the Tidier of a state database.
func NewTidier(db *pebble.DB, log *slog.Logger) *Tidier {
	return &Tidier{db: db, log: log, wake: make(chan struct{}, 1), spans: map[ids.Inode]uint64{}}
}

// Moved notes that inline data has moved from the metadata to blocks. It does not block.
func (t *Tidier) Moved(files []meta.Folded) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := clock.Cluster().UnixNano()
	for _, f := range files {
		if time.Duration(now-f.Ctime).Abs() < tidyFresh {
			continue
		}
		t.spans[f.Ino-f.Ino%tidySpan] += f.Bytes
		t.bytes += f.Bytes
	}
	if t.bytes >= tidyBytes {
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// take returns the spans once enough has moved, and forgets them.
func (t *Tidier) take() (spans map[ids.Inode]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.bytes >= tidyBytes {
		spans, t.spans, t.bytes = t.spans, map[ids.Inode]uint64{}, 0
	}
	return spans
}

// Run works until ctx ends.
func (t *Tidier) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.wake:
		}
		clock.Sleep(ctx, tidyDelay)
		for first, bytes := range t.take() {
			if bytes < tidyLeast {
				continue
			}
			if err := t.tidy(ctx, first, bytes); err != nil && ctx.Err() == nil {
				t.log.Warn("cannot compact the metadata", "volume", uint64(first.Volume()), "err", err)
			}
		}
	}
}

// tidy reads a span only if the moved bytes can be half of its space, so that its work follows what has moved.
func (t *Tidier) tidy(ctx context.Context, first ids.Inode, moved uint64) error {
	space := multiraft.NewSpace(first.Volume().Group())
	taken, err := meta.ExtentSpace(t.db, space, first, first+tidySpan)
	if moved < taken/2 {
		return err
	}
	for from, end := first, first+tidySpan; from != end && err == nil && ctx.Err() == nil; {
		began := time.Now()
		from, err = meta.Tidy(ctx, t.db, space, from, end)
		clock.Sleep(ctx, min(tidyRest*time.Since(began), tidyNap))
	}
	return err
}
