package snapshot

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

type getter func(ids.BlockName) ([]byte, error)

func (g getter) Get(_ context.Context, n ids.BlockName) ([]byte, error) { return g(n) }

// A read follows bytes that compaction moves while it is under way, and fails if a block is lost.
func TestReadFollowsRelocation(t *testing.T) {
	w := newWorld(t)
	f := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: syscall.S_IFREG | 0o644})
	old := meta.Extent{Len: 5, Block: &ids.BlockName{1}}
	w.op(meta.Op{Kind: meta.OpWrite, Ino: f, Extents: []meta.Extent{old}})
	w.do(meta.Command{Snapshot: &meta.TakeSnapshot{Name: "s"}})
	lost := true
	w.cfg.Blocks = getter(func(n ids.BlockName) ([]byte, error) {
		if n != *old.Block {
			return []byte("..moved"), nil
		}
		if !lost {
			w.do(meta.Command{Relocate: &meta.Relocate{Moves: []meta.Move{{Ino: f, Old: old, To: ids.BlockName{2}, At: 2}}}})
		}
		return nil, errs.IO.Err()
	})
	tree := New(w.cfg)
	e, err := w.at(tree, Name+"/s/f")
	if err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 10)
	if _, err := tree.Read(t.Context(), vfs.Request{}, e.Attr.Ino, 0, 0, buf); !errs.Has(err, errs.IO) {
		t.Errorf("a lost block: %v", err)
	}
	lost = false
	if n, err := tree.Read(t.Context(), vfs.Request{}, e.Attr.Ino, 0, 0, buf); err != nil || string(buf[:n]) != "moved" {
		t.Errorf("%q, %v", buf[:n], err)
	}
}

func TestCallsWaitForTheReplica(t *testing.T) {
	w := newWorld(t)
	w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: syscall.S_IFREG | 0o644})
	w.do(meta.Command{Snapshot: &meta.TakeSnapshot{Name: "s"}})
	for patience, failures := range map[time.Duration]int{0: 1, time.Minute: 3} {
		looks := 0
		w.cfg.Waits.Patience = func() time.Duration { return patience }
		w.cfg.Look = func(v ids.Volume, f func(meta.View) error) error {
			if looks++; looks%(failures+1) != 0 {
				return errs.Unavailable.Err()
			}
			return w.look(v, f)
		}
		if _, err := w.at(New(w.cfg), Name+"/s/f"); err != nil {
			t.Errorf("patience %v: %v", patience, err)
		}
	}
}
