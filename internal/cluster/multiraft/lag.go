package multiraft

import (
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
)

// timeline tells when a leader saw entries committed, to within an eighth of their age. Its length is logarithmic in
// the age of its first mark.
type timeline []commitMark

// commitMark says that the entries up to index were committed by an instant.
type commitMark struct {
	index uint64
	at    clock.Instant
}

// note records the commit index at now, and forgets the entries up to everywhere, which no replica lacks.
func (t *timeline) note(commit, everywhere uint64, now clock.Instant) {
	marks := *t
	if n := len(marks); n == 0 || marks[n-1].index < commit {
		marks = append(marks, commitMark{commit, now})
	}
	kept := marks[:0]
	for i, m := range marks {
		dense := len(kept) > 0 && i+1 < len(marks) && marks[i+1].at-kept[len(kept)-1].at < (now-marks[i+1].at)/8
		if m.index > everywhere && !dense {
			kept = append(kept, m)
		}
	}
	*t = kept
}

// lacksSince returns when the first entry after match was committed, or 0 if none is.
func (t timeline) lacksSince(match uint64) clock.Instant {
	if i := slices.IndexFunc(t, func(m commitMark) bool { return m.index > match }); i >= 0 {
		return t[i].at
	}
	return 0
}
