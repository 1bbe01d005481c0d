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
	appended clock.Instant // when a local program last appended, or opened the file to do so
	extended clock.Instant // when one last wrote beyond the end, unless a writer has closed the file since
	direct   bool          // that write bypassed the page cache, and no flush has stored pages since
	remote   clock.Instant // until when the file grows on another node, according to the leader
}

// granted records the leader's Grant.Grows.
func (g *growth) granted(d time.Duration) {
	if g.remote = 0; d > 0 {
		g.remote = clock.Now().Add(min(d, server.GrowsFor))
	}
}

// extend records a local write beyond the end. The leader's prediction may stem from this same writer, and must not
// outlast its close.
func (g *growth) extend(now clock.Instant, appends, direct bool) {
	g.extended, g.direct, g.remote = now, direct, 0
	if appends {
		g.appended = now
	}
}

// bypass reports whether a new local reader must bypass the page cache.
func (g *growth) bypass(now clock.Instant) bool {
	return now.Before(g.remote) || g.appended != 0 && now.Sub(g.appended) < appendedFor ||
		g.direct && g.extended != 0 && now.Sub(g.extended) < server.GrowsFor
}

// remaining returns how long new readers on other nodes must bypass the page cache.
func (g *growth) remaining(now clock.Instant) time.Duration {
	until := max(now, g.remote)
	if last := max(g.appended, g.extended); last != 0 {
		until = max(until, last.Add(server.GrowsFor))
	}
	return until.Sub(now)
}

// endGrowth records a close, after which a written file is probably complete.
func (h *handle) endGrowth() {
	if h.writes() {
		h.in.mu.Lock()
		defer h.in.mu.Unlock()
		h.in.kernel.growth.extended = 0
	}
}
