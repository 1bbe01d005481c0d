package schedulestate

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/service/schedule/cron"
)

// Progress records which planned times have been used. The latest alone would not do: after the correction of a clock
// that was a year ahead, nothing would run for a year.
type Progress struct {
	Created int64  `cbor:"1,keyasint"`
	Cursor  int64  `cbor:"2,keyasint"`           // only later times are due; it follows the clock back
	Used    []Span `cbor:"3,keyasint,omitempty"` // ascending; times in these are never due again
}

// Span is a series of planned times, with both ends.
type Span struct {
	First int64 `cbor:"1,keyasint"`
	Last  int64 `cbor:"2,keyasint"`
}

const (
	// maxSpans bounds Progress.Used. Each outage or jump of the clock adds a span, and the closest two are then merged.
	maxSpans = 16
	// punctual is how many seconds after its planned time a run does not yet count as missed.
	punctual = 60
)

func (p *Progress) spanOf(t int64) int {
	return slices.IndexFunc(p.Used, func(s Span) bool { return s.First <= t && t <= s.Last })
}

// Next returns the next planned time that will be due. It is in the past if a run is overdue.
func (p *Progress) Next(e *cron.Expr) int64 {
	t := e.Next(p.Cursor)
	for i := p.spanOf(t); i >= 0; i = p.spanOf(t) {
		t = e.Next(p.Used[i].Last)
	}
	return t
}

// Advance returns the planned time that is due, if any, and marks it as used. Of several, only the latest is due.
// The progress has changed if Cursor has.
func (p *Progress) Advance(e *cron.Expr, now int64) (planned int64, due bool) {
	p.Cursor = min(p.Cursor, now)
	planned, due = e.Latest(p.Cursor, now)
	if !due {
		return 0, false
	}
	p.Cursor = planned
	// A clock that returns from the past must not make up for a time before the schedule existed.
	if p.spanOf(planned) >= 0 || planned <= p.Created && now-planned >= punctual {
		return 0, false
	}
	p.use(e, planned)
	return planned, true
}

func (p *Progress) use(e *cron.Expr, t int64) {
	i, _ := slices.BinarySearchFunc(p.Used, t, func(s Span, t int64) int { return cmp.Compare(s.First, t) })
	p.Used = slices.Concat(p.Used[:i], []Span{{t, t}}, p.Used[i:])
	if i == 0 || e.Next(p.Used[i-1].Last) != t {
		if len(p.Used) <= maxSpans {
			return
		}
		gap := func(k int) int64 { return p.Used[k].First - p.Used[k-1].Last }
		i = 1
		for k := 2; k < len(p.Used); k++ {
			if gap(k) < gap(i) {
				i = k
			}
		}
	}
	p.Used[i-1].Last = p.Used[i].Last
	p.Used = slices.Delete(p.Used, i, i+1)
}
