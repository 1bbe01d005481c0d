package past

import (
	"context"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/volume"
)

type getter func(volume.BlockName) ([]byte, error)

func (g getter) Get(_ context.Context, n volume.BlockName) ([]byte, error) { return g(n) }

// A read follows bytes that compaction moves while it is under way, and fails if a block is lost.
func TestReadFollowsRelocation(t *testing.T) {
	w := newWorld(t)
	f := w.op(volume.Op{Kind: volume.OpCreate, Parent: vol.Root(), Name: "f", Mode: syscall.S_IFREG | 0o644})
	old := volume.Extent{Len: 5, Block: &volume.BlockName{1}}
	w.op(volume.Op{Kind: volume.OpWrite, Ino: f, Extents: []volume.Extent{old}})
	w.do(volume.Command{Snapshot: &volume.TakeSnapshot{Name: "s"}})
	lost := true
	w.cfg.Blocks = getter(func(n volume.BlockName) ([]byte, error) {
		if n != *old.Block {
			return []byte("..moved"), nil
		}
		if !lost {
			w.do(volume.Command{Relocate: &volume.Relocate{Moves: []volume.Move{{Ino: f, Old: old, To: volume.BlockName{2}, At: 2}}}})
		}
		return nil, errs.IO.Err()
	})
	tree := New(w.cfg)
	e, err := w.at(tree, Name+"/s/f")
	if err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 10)
	if _, err := tree.Read(t.Context(), e.Attr.Ino, 0, 0, buf); !errs.Has(err, errs.IO) {
		t.Errorf("a lost block: %v", err)
	}
	lost = false
	if n, err := tree.Read(t.Context(), e.Attr.Ino, 0, 0, buf); err != nil || string(buf[:n]) != "moved" {
		t.Errorf("%q, %v", buf[:n], err)
	}
}
