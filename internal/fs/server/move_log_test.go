package server

import (
	"testing"

	"github.com/unum-os/unum/internal/fs/meta"
)

// A cursor gives all later moves, or else says that it cannot.
func TestMoveLogCursors(t *testing.T) {
	var m moveLog
	fold := func(off uint64) *meta.Command {
		return &meta.Command{Fold: []meta.Fold{{Ino: 5, Extent: meta.Extent{Off: off, Len: 1}}}}
	}
	m.record(fold(0))
	start := m.since(&MoveCursor{})
	if start.complete || len(m.ranges) > 0 {
		t.Fatalf("before the first request: %+v, %d moves", start, len(m.ranges))
	}
	m.record(fold(1))
	m.record(&meta.Command{Relocate: &meta.Relocate{Moves: []meta.Move{{Ino: 6, Old: meta.Extent{Off: 2, Len: 3}}}}})
	m.doubt(&meta.Command{Seq: 1})
	if l := m.since(start.end); !l.complete || len(l.ranges) != 2 || l.ranges[1] != (fileRange{6, meta.Range{Off: 2, End: 5}}) {
		t.Errorf("after two moves: %+v", l)
	}
	for i := range uint64(maxLoggedMoves - 2) {
		m.record(fold(i))
	}
	recent := m.since(start.end).end
	m.record(fold(7))
	if l := m.since(recent); !l.complete || len(l.ranges) != 1 || l.ranges[0].Off != 7 || len(m.ranges) > maxLoggedMoves {
		t.Errorf("beyond the bound, a recent cursor gives %d of %d moves", len(l.ranges), len(m.ranges))
	}
	for name, c := range map[string]*MoveCursor{
		"trimmed":        start.end,
		"future":         {Log: recent.Log, Next: recent.Next + 2},
		"of another log": {Log: recent.Log + 1, Next: recent.Next},
	} {
		if m.since(c).complete {
			t.Errorf("a cursor is accepted: %s", name)
		}
	}
	if m.doubt(fold(8)); m.since(recent).complete {
		t.Error("a cursor outlasts a command with an unknown outcome")
	}
}
