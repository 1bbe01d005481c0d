package archive

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// An Update relies on these rules of the volume's log.
func TestLogGuardsAMirror(t *testing.T) {
	w := newWorld(t)
	answers := func(what string, want errs.Class, c meta.Command) {
		t.Helper()
		c.Rules = meta.Rules
		w.index++
		b := w.db.NewIndexedBatch()
		if res := w.m.ApplyTo(b, space{}, w.index, wire.MustMarshal(c)); errs.Class(res.Err) != want || b.Commit(nil) != nil {
			t.Fatalf("%s: %v (%s), want %v", what, errs.Class(res.Err), res.Why, want)
		}
	}
	set := func(m meta.Mirror, s *meta.TakeSnapshot) meta.Command {
		return meta.Command{Mirror: &meta.MirrorChange{State: m, Snapshot: s}}
	}
	chmod := []meta.Op{{Kind: meta.OpSetAttr, Ino: vol.Root(), Mask: meta.SetMode, Mode: 0o700}}
	write := meta.Command{Session: w.session, Ops: chmod}
	answers("closing", 0, set(meta.Mirror{Writer: 2}, &meta.TakeSnapshot{Name: "shown"}))
	answers("another node's write", errs.Stale, write)
	answers("its numbered write", errs.Stale, meta.Command{Session: w.session, Seq: 1, Ops: chmod})
	answers("deleting the shown snapshot", errs.Invalid, meta.Command{DropSnapshot: "shown"})
	answers("an outdated change", errs.NameTooOld, set(meta.Mirror{Writer: 1}, nil))
	answers("taking over", 0, set(meta.Mirror{Revision: 1, Writer: 1, Progress: []byte{1}}, nil))
	answers("the writer's write", 0, write)
	answers("a snapshot of half an update", errs.Busy, meta.Command{Snapshot: &meta.TakeSnapshot{Name: "half"}})
	answers("promotion", 0, set(meta.Mirror{Revision: 2}, nil))
	answers("a snapshot afterwards", 0, meta.Command{Snapshot: &meta.TakeSnapshot{Name: "whole"}})
}
