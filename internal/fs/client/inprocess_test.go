package client

import (
	"context"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// An in-process request gets no cache timeouts, lists without a handle, and opens files that do not count as a
// program's.
func TestInProcessRequests(t *testing.T) {
	w := newWoods(t)
	a, req := w.first(2), vfs.Request{InProcess: true}
	for _, name := range []string{"g", "f"} {
		_, err := a.Mknod(w.ctx, req, ids.RootInode, name, syscall.S_IFREG|0o644, 0)
		w.ok(err)
	}
	found, err := a.Lookup(w.ctx, req, ids.RootInode, "f")
	w.ok(err)
	ino := found.Attr.Ino
	got, err := a.GetAttr(w.ctx, req, ino)
	w.ok(err)
	if found.Until != 0 || found.Named != 0 || got.Until != 0 || got.Attr.Ino != ino {
		t.Errorf("Lookup: %+v\nGetAttr: %+v", found, got)
	}

	var listed []string
	w.ok(a.ReadDir(w.ctx, req, ids.RootInode, 0, 0, false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool {
		listed = append(listed, d.Name)
		return true
	}))
	if !slices.Equal(listed, []string{"f", "g"}) {
		t.Errorf("listed %q", listed)
	}

	_, err = a.Open(w.ctx, req, ino, syscall.O_WRONLY, false)
	w.ok(err)
	program, err := a.Open(w.ctx, who, ino, syscall.O_WRONLY, false)
	w.ok(err)
	if hs := a.Handles(ino); len(hs) != 1 || hs[0].Number != program.Handle {
		t.Errorf("handles of programs: %+v", hs)
	}
}

// A killed process leaves its in-process writes to the next one, but no unnamed file and no lookup. The kernel
// would never return such a lookup, and each recall would wait for it.
func TestInProcessStateEndsWithTheProcess(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	unnamed, _, err := a.Tmpfile(w.ctx, inProcess, ids.RootInode, 0o644, syscall.O_WRONLY)
	w.ok(err)
	named, o, err := a.Create(w.ctx, inProcess, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
	w.ok(err)
	_, err = a.Write(w.ctx, inProcess, named.Attr.Ino, o.Handle, 0, []byte("pending"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, named.Attr.Ino)

	next := w.begin(2, w.kill(a))
	if next.root.kernel.knows(named.Attr.Ino) || next.Busy(0) != 0 {
		t.Error("the next process has inherited a lookup or a handle")
	}
	other := w.tree(3)
	_, err = other.Lookup(w.ctx, inProcess, ids.RootInode, "f") // recalls the pending creation
	w.ok(err)
	w.reads(other, named.Attr.Ino, 0, "pending")
	w.until(func() bool {
		_, err := w.st.GetAttr(unnamed.Attr.Ino)
		return errs.Has(err, errs.NotFound)
	})
}

// impatient is a port whose calls of Apply end with their context, as between nodes.
type impatient struct{ port }

func (p impatient) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if m != server.MethodApply {
		return p.port.Call(ctx, to, m, req, data, resp)
	}
	var r server.ApplyReply
	done := make(chan error, 1)
	go func() {
		_, err := p.port.Call(ctx, to, m, req, data, &r)
		done <- err
	}()
	select {
	case err := <-done:
		*resp.(*server.ApplyReply) = r
		return nil, err
	case <-ctx.Done():
		return nil, errs.Interrupted.Err()
	}
}

// The leader may apply an aborted change at any time. The node must not cache the directory's earlier state under a
// lease that the change does not recall.
func TestAbortedChangeLeavesNoStaleName(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.clientAt(impatient{port{w.hub, 2}}, 2)
	a.SetKernel(&naming{kern: kern{func(ids.Inode) {}}})
	dir, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	d := dir.Attr.Ino
	f, err := a.Mkdir(w.ctx, who, d, "f", 0o755)
	w.ok(err)
	_, err = a.Mkdir(w.ctx, who, d, "g", 0o755)
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))

	free := w.hold()
	ctx, abort := context.WithCancel(vfs.Abortable(w.ctx))
	before, aborted := w.rep.held.Load(), make(chan error)
	go func() { aborted <- a.Rename(ctx, inProcess, d, "f", d, "g", meta.RenameExchange) }()
	w.until(func() bool { return w.rep.held.Load() > before })
	abort()
	if <-aborted == nil {
		t.Fatal("the rename was not aborted")
	}
	early, cancel := context.WithTimeout(w.ctx, 200*time.Millisecond)
	defer cancel()
	_, _ = a.Lookup(early, who, d, "g") // it may wait for the change, but must not cache the old inode
	free()
	w.until(func() bool {
		g, err := w.st.Lookup(d, "g")
		return err == nil && g.Ino == f.Attr.Ino
	})
	if g, err := a.Lookup(w.ctx, who, d, "g"); err != nil || g.Attr.Ino != f.Attr.Ino {
		t.Errorf("the name leads to inode %d, want %d: %v", g.Attr.Ino, f.Attr.Ino, err)
	}
}
