package client

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A program that runs on one node cannot be written on another, and starting it from the cache costs no request.
func TestRunningProgramIsBusy(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(2), w.tree(3)
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "program", syscall.S_IFREG|0o755, 0)
	w.ok(err)
	ino := e.Attr.Ino
	_, err = b.Lookup(w.ctx, who, ids.RootInode, "program")
	w.ok(err)
	overwrite := func() error {
		o, err := a.Open(w.ctx, who, ino, syscall.O_WRONLY|syscall.O_TRUNC, false)
		if err == nil {
			a.Release(ino, o.Handle, 0, false)
		}
		return err
	}
	asked, acquired := w.hub.calls(server.MethodRunning), w.hub.calls(server.MethodAcquire)
	for range 2 {
		_, err := b.Open(w.ctx, who, ino, syscall.O_RDONLY, false) // a reader hinders nobody
		w.ok(err)
		before := asked.Load() + acquired.Load()
		run, err := b.Open(w.ctx, who, ino, syscall.O_RDONLY|vfs.OpenExec, false)
		if w.ok(err); asked.Load()+acquired.Load() != before {
			t.Error("starting a cached program has asked the leader")
		}
		_, truncated := a.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetSize})
		for _, err := range []error{truncated, overwrite(), overwrite()} {
			if err != syscall.ETXTBSY {
				t.Errorf("while it runs: %v", err)
			}
		}
		b.Release(ino, run.Handle, 0, false)
		w.ok(overwrite())
		before = asked.Load()
		if w.ok(overwrite()); asked.Load() != before {
			t.Error("the leader is asked again under the same lease")
		}
	}
}
