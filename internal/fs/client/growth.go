package client

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/server"
)

// appendedFor is how long local readers bypass the page cache after a local append.
const appendedFor = 10 * time.Minute

// growth predicts whether a file is about to grow, in which case new readers bypass the page cache. The kernel pads
// the last page with zeros. A reader that has got that page, and runs only after the kernel has learned a new size,
// reads those zeros, and no invalidation waits for it.
type growth struct {
	appended clock.Instant    // when a local program last appended, or opened the file to do so
	extended clock.Instant    // when one last wrote beyond the end, unless a writer has closed the file since
	direct   bool             // that write bypassed the page cache, and no flush has stored pages since
	remote   server.GrowthEnd // according to the leader
}

// write records a local write. The leader's prediction may stem from this same writer, and must not outlast its close.
func (g *growth) write(extends, appends, direct bool) {
	g.remote.Writes = 0
	switch {
	case appends:
		g.appended = clock.Now()
	case extends:
		g.extended, g.direct = clock.Now(), direct
	}
}

// bypass reports whether a new local reader must bypass the page cache.
func (g *growth) bypass(now clock.Instant) bool {
	return g.remote.Growing(now) || g.appended != 0 && now.Sub(g.appended) < appendedFor ||
		g.direct && g.extended != 0 && now.Sub(g.extended) < server.GrowsFor
}

// remaining returns how long new readers on other nodes must bypass the page cache.
func (g *growth) remaining(now clock.Instant) server.Growth {
	end := g.remote
	if g.appended != 0 {
		end.Appends = max(end.Appends, g.appended.Add(server.GrowsFor))
	}
	if g.extended != 0 {
		end.Writes = max(end.Writes, g.extended.Add(server.GrowsFor))
	}
	return end.Remaining(now)
}

// endGrowth records a close, after which a written file is probably complete.
func (h *handle) endGrowth() {
	if h.writes() {
		h.in.mu.Lock()
		defer h.in.mu.Unlock()
		h.in.kernel.growth.extended = 0
	}
}
