package multiraft

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/cluster/voters"
)

// A snapshot names only its last entry, so one of another history looks like any that a lagging replica gets. A log
// therefore remembers where the terms of its truncated entries began, and a snapshot carries that list.

// logTerms is the kind of the log key that holds the truncation point, followed by groupLog.past. The key is outdated in a
// log that a release without it has truncated since. The point shows that.
const logTerms byte = 'R'

// maxPastTerms is how many terms a log remembers of its truncated entries. Each is an election.
const maxPastTerms = 1024

// termHistory lists the terms of consecutive entries, in order. The entries before the first run are unknown.
type termHistory []voters.Run

// at returns an entry's term, or 0 if that is unknown. The entry must not lie after those that the history covers.
func (h termHistory) at(index uint64) uint64 {
	n, exact := slices.BinarySearchFunc(h, index, func(r voters.Run, index uint64) int { return cmp.Compare(r.First, index) })
	switch {
	case exact:
		return h[n].Term
	case n == 0:
		return 0
	}
	return h[n-1].Term
}

// ordered reports whether indexes and terms both rise.
func (h termHistory) ordered() bool {
	for i := 1; i < len(h); i++ {
		if h[i].First <= h[i-1].First || h[i].Term <= h[i-1].Term {
			return false
		}
	}
	return true
}

// upTo returns the part of the history that ends with the given entry, or just that entry if the history does not lead to it.
func (h termHistory) upTo(index, term uint64) termHistory {
	if len(h) == 0 || !h.ordered() || h.at(index) != term {
		return termHistory{{First: index, Term: term}}
	}
	h = slices.DeleteFunc(slices.Clone(h), func(r voters.Run) bool { return r.First > index })
	return h[max(0, len(h)-maxPastTerms):]
}

// terms returns the terms of all entries that the log has or remembers.
func (l *groupLog) terms() termHistory {
	h := l.past.upTo(l.trunc, l.truncTerm)
	for _, r := range l.runs {
		if r.term > h[len(h)-1].Term {
			h = append(h, voters.Run{First: max(r.first, l.trunc+1), Term: r.term})
		}
	}
	return h
}

// setPast records, in b, the terms up to the truncation point.
func (l *groupLog) setPast(b *pebble.Batch, h termHistory) error {
	l.past = h.upTo(l.trunc, l.truncTerm)
	v := encodeTrunc(l.trunc, l.truncTerm)
	for _, r := range l.past {
		v = append(v, encodeTrunc(r.First, r.Term)...)
	}
	return b.Set(logKey(l.g, logTerms), v, nil)
}

// decodePast reads the value of logTerms. It returns nil unless that belongs to the given truncation point.
func decodePast(v []byte, trunc, truncTerm uint64) (h termHistory) {
	point := encodeTrunc(trunc, truncTerm)
	if len(v) == 0 || len(v)%len(point) != 0 || !slices.Equal(v[:len(point)], point) {
		return nil
	}
	for r := range slices.Chunk(v[len(point):], len(point)) {
		h = append(h, voters.Run{First: binary.BigEndian.Uint64(r), Term: binary.BigEndian.Uint64(r[8:])})
	}
	return h
}

// excludesTerms reports whether a snapshot at the given index, with those terms before it, lacks this log's last committed entry.
func (l *groupLog) excludesTerms(index uint64, h termHistory) bool {
	commit := l.hard.GetCommit()
	own, err := l.Term(commit)
	theirs := h.at(commit)
	return err == nil && commit <= index && own != 0 && theirs != 0 && theirs != own
}
