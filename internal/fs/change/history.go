package change

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxHistory bounds a History, in bytes. Each report counts reportCost more than its data.
	maxHistory, reportCost = 2 << 20, 96
	// KeepFor is how long a History keeps a report, if it has room. It exceeds the time to discover a watch.
	KeepFor = time.Minute
	// MaxWatches bounds a Subscription.
	MaxWatches = 1 << 17
)

// Report is a Log that has reached the leader.
type Report struct {
	Session ids.Session // 0 for the leader's own
	Node    ids.Node    // of the session
	Arrived clock.Instant
	Skew    time.Duration // converts the events' times to the leader's clock
	Data    []byte        // nobody decodes it unless the volume is watched
	Lost    bool
}

// History holds a volume's latest reports. They have consecutive positions.
type History struct {
	// Complete is the instant after which no event is missing.
	Complete clock.Instant

	reports []Report
	first   uint64
	size    int
}

// Add appends a report.
func (h *History) Add(r Report) {
	h.reports, h.size = append(h.reports, r), h.size+len(r.Data)+reportCost
	if r.Lost {
		h.Complete = r.Arrived
	}
	h.Trim(r.Arrived)
}

// Trim drops the reports that are too old or too many.
func (h *History) Trim(now clock.Instant) {
	for len(h.reports) > 0 && (h.size > maxHistory || now.Sub(h.reports[0].Arrived) > KeepFor) {
		r := &h.reports[0]
		h.Complete, h.size, h.first = max(h.Complete, r.Arrived), h.size-len(r.Data)-reportCost, h.first+1
		*r, h.reports = Report{}, h.reports[1:]
	}
}

// End returns the position of the next report.
func (h *History) End() uint64 { return h.first + uint64(len(h.reports)) }

// Before returns the reports before a position.
func (h *History) Before(pos uint64) []Report {
	return slices.Clone(h.reports[:max(pos, h.first)-h.first])
}

// From returns reports from a position on, until they exceed limit bytes, and the position after them. If some are gone,
// it skips all.
func (h *History) From(pos uint64, limit int) (rs []Report, next uint64, gap bool) {
	if pos < h.first {
		return nil, h.End(), true
	}
	for _, r := range h.reports[pos-h.first:] {
		rs, gap = append(rs, r), gap || r.Lost
		if limit -= len(r.Data); limit < 0 {
			break
		}
	}
	return rs, pos + uint64(len(rs)), gap
}

// Merge decodes reports for a session, and orders their events by the leader's clock. It keeps each writer's order.
func Merge(rs []Report, to ids.Session) (all []Event) {
	latest := map[ids.Session]clock.Instant{}
	for _, r := range rs {
		events, _ := Decode(r.Data) // a trusted node has encoded it
		for _, e := range events {
			if e.Local {
				e.raised = raising{r.Node, e.At}
			}
			e.At = max(min(e.At.Add(r.Skew), r.Arrived), latest[r.Session])
			e.Local, latest[r.Session] = e.Local && r.Session == to, e.At
			all = append(all, e)
		}
	}
	slices.SortStableFunc(all, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
	return all
}

// Subscription maps the inodes that a node watches to the instant from which it wants their events.
type Subscription map[ids.Inode]clock.Instant

func (s Subscription) has(ino ids.Inode, at clock.Instant) bool {
	since, ok := s[ino]
	return ok && since <= at
}

// Covers reports whether the event concerns a watched inode.
func (s Subscription) Covers(e *Event) bool {
	return s.has(e.Ino, e.At) || s.has(e.Dir, e.At) || s.has(e.ToDir, e.At) || s.has(e.Replaced, e.At)
}

// Select keeps the events that the node may need. It adds each new subdirectory of a watched directory, because a
// recursive watcher is about to watch it.
func (s Subscription) Select(events []Event) []Event {
	oldest := clock.Instant(1<<63 - 1) // computed for the first event without a name
	kept := events[:0]
	for _, e := range events {
		if dir, parent := e.NewDir(); s.has(parent, e.At) && !s.has(dir, e.At) && len(s) < MaxWatches {
			s[dir] = e.At
		}
		if e.nameless() && oldest == 1<<63-1 {
			for _, since := range s {
				oldest = min(oldest, since)
			}
		}
		if s.Covers(&e) || e.nameless() && oldest <= e.At {
			kept = append(kept, e)
		}
	}
	return kept
}
