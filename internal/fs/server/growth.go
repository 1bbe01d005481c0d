package server

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// GrowsFor is how long a file counts as growing on all nodes after a write beyond its end.
	GrowsFor = time.Minute
	// maxGrowing bounds each of the two generations of growingFiles.
	maxGrowing = 1 << 14
)

// growingFiles records until when files count as growing, so that other nodes' readers bypass the page cache.
// leadership.mu guards it.
type growingFiles struct{ recent, old map[ids.Inode]clock.Instant }

func (g *growingFiles) set(now clock.Instant, ino ids.Inode, d time.Duration) {
	delete(g.old, ino)
	delete(g.recent, ino)
	if d <= 0 {
		return
	}
	if g.recent == nil || len(g.recent) >= maxGrowing {
		g.recent, g.old = map[ids.Inode]clock.Instant{}, g.recent
	}
	g.recent[ino] = now.Add(min(d, GrowsFor))
}

func (g *growingFiles) remaining(now clock.Instant, ino ids.Inode) time.Duration {
	return max(now, g.recent[ino], g.old[ino]).Sub(now)
}
