package server

import (
	"cmp"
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

// Growth says how long a file still counts as growing, so that new readers bypass the page cache.
type Growth struct {
	Appends time.Duration `cbor:"1,keyasint,omitempty"`
	Writes  time.Duration `cbor:"2,keyasint,omitempty"` // other writes beyond the end, whose file is still open
}

// GrowthEnd is Growth on the local clock.
type GrowthEnd struct{ Appends, Writes clock.Instant }

// Update applies a report. It never shortens Appends, because a new leader or a restarted writer knows of none.
func (e *GrowthEnd) Update(now clock.Instant, g Growth) {
	if g.Appends > 0 {
		e.Appends = max(e.Appends, now.Add(min(g.Appends, GrowsFor)))
	}
	if e.Writes = 0; g.Writes > 0 {
		e.Writes = now.Add(min(g.Writes, GrowsFor))
	}
}

// Remaining returns the report for another node.
func (e GrowthEnd) Remaining(now clock.Instant) Growth {
	return Growth{Appends: max(now, e.Appends).Sub(now), Writes: max(now, e.Writes).Sub(now)}
}

// Growing reports whether any time remains.
func (e GrowthEnd) Growing(now clock.Instant) bool { return now.Before(max(e.Appends, e.Writes)) }

// growingFiles holds the writers' reports. leadership.mu guards it.
type growingFiles struct{ recent, old map[ids.Inode]GrowthEnd }

func (f *growingFiles) update(now clock.Instant, ino ids.Inode, g Growth) {
	end := cmp.Or(f.recent[ino], f.old[ino])
	delete(f.old, ino)
	delete(f.recent, ino)
	if end.Update(now, g); !end.Growing(now) {
		return
	}
	if f.recent == nil || len(f.recent) >= maxGrowing {
		f.recent, f.old = map[ids.Inode]GrowthEnd{}, f.recent
	}
	f.recent[ino] = end
}

func (f *growingFiles) remaining(now clock.Instant, ino ids.Inode) Growth {
	return cmp.Or(f.recent[ino], f.old[ino]).Remaining(now)
}
