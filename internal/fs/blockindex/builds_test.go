package blockindex

import (
	"testing"

	"github.com/unum-os/unum/internal/fs/meta"
)

// A complete index is read once, and a rebuild until it has ended.
func TestBuilds(t *testing.T) {
	r, reads := newReplica(t), 0
	var b Builds
	r.machine.OnBuilding = func() { b.Note(0) }
	expect := func(complete bool, wantReads int) {
		t.Helper()
		for range 3 {
			percent, err := b.Progress(0, func() (int, error) { reads++; return r.view.IndexProgress() })
			if err != nil || percent == 100 != complete {
				t.Fatalf("%d%%, %v", percent, err)
			}
		}
		if reads != wantReads {
			t.Errorf("%d reads, want %d", reads, wantReads)
		}
	}
	b.Note(0)
	expect(true, 1)
	r.write(r.names[:1])
	expect(true, 1)
	res := r.apply(meta.Command{Index: &meta.IndexCommand{Rebuild: true}})
	for expect(false, 4); res.Due&meta.ChoreIndex != 0; {
		res = r.apply(meta.Command{Index: &meta.IndexCommand{}})
	}
	expect(true, 5)
}
