package tx

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestRunningProgramIsNotOverwritten(t *testing.T) {
	c := start(t, 1)
	n, f, files := c.nodes[0], c.fill(), c.client()
	run, err := files.Open(t.Context(), vfs.Request{}, f[1], syscall.O_RDONLY|vfs.OpenExec, false)
	c.must(err)
	chmod := meta.Op{Kind: meta.OpSetAttr, Ino: f[1], Mask: meta.SetMode, Mode: 0o750}
	for _, later := range []int{0, meta.MaxChunkOps} { // with more, the overwrite is staged beforehand
		w := n.begin()
		w.set(1, 1)
		for range later {
			w.add(chmod)
		}
		if err := w.commit(); !errs.Has(err, errs.LockHeld) {
			t.Errorf("before %d other operations: %v", later, err)
		}
	}
	w := n.begin()
	w.lookup(f[1].Volume().Root(), "f")
	w.add(chmod)
	c.must(w.commit())

	files.Release(f[1], run.Handle, 0, false)
	w = n.begin()
	w.set(1, w.get(1)+1)
	if c.must(w.commit()); n.begin().get(1) != 1001 {
		t.Error("a refused transaction has changed the file")
	}
}
