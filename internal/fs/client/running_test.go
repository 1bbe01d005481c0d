package client

import (
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const toRun, toOverwrite = syscall.O_RDONLY | vfs.OpenExec, syscall.O_WRONLY | syscall.O_TRUNC

// program creates an executable file on the first tree, and looks it up on the others.
func (w *woods) program(on ...*Tree) ids.Inode {
	e, o, err := on[0].Create(w.ctx, who, ids.RootInode, "program", 0o755, syscall.O_WRONLY)
	w.ok(err)
	w.fill(on[0], e.Attr.Ino, o)
	for _, t := range on[1:] {
		_, err := t.Lookup(w.ctx, who, ids.RootInode, "program")
		w.ok(err)
	}
	return e.Attr.Ino
}

// fill writes to a file, and closes it.
func (w *woods) fill(t *Tree, ino ids.Inode, o vfs.Opened) {
	_, err := t.Write(w.ctx, who, ino, o.Handle, 0, []byte("code"), vfs.WriteInfo{})
	w.ok(err)
	t.Replied(vfs.OpWrite, ino)
	t.Release(ino, o.Handle, 0, false)
}

// A program that runs on one node cannot be written on another, and starting it from the cache costs no request.
func TestRunningProgramIsBusy(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(2), w.tree(3)
	ino := w.program(a, b)
	overwrite := func() error {
		o, err := a.Open(w.ctx, who, ino, toOverwrite, false)
		if err == nil {
			w.fill(a, ino, o)
		}
		return err
	}
	asked, acquired := w.hub.calls(server.MethodRunning), w.hub.calls(server.MethodAcquire)
	for range 2 {
		_, err := b.Open(w.ctx, who, ino, syscall.O_RDONLY, false) // a reader hinders nobody
		w.ok(err)
		before := asked.Load() + acquired.Load()
		run, err := b.Open(w.ctx, who, ino, toRun, false)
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

// The later of a start and an open for writing fails, unless one kernel sees both.
func TestProgramsAndWritersExcludeEachOther(t *testing.T) {
	t.Parallel()
	gateway := vfs.Request{InProcess: true}
	for name, c := range map[string]struct {
		writer   vfs.Request
		sameNode bool
	}{"another node": {who, false}, "another node's gateway": {gateway, false}, "this node's gateway": {gateway, true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWoods(t)
			runs, writes := w.tree(2), w.tree(3)
			ino := w.program(runs, writes)
			if c.sameNode {
				writes = runs
			}
			run, err := runs.Open(w.ctx, who, ino, toRun, false)
			w.ok(err)
			if _, err := writes.Open(w.ctx, c.writer, ino, toOverwrite, false); err != syscall.ETXTBSY {
				t.Fatalf("a writer while it runs: %v", err)
			}
			runs.Release(ino, run.Handle, 0, false)
			writer, err := writes.Open(w.ctx, c.writer, ino, syscall.O_WRONLY, false)
			w.ok(err)
			if _, err := runs.Open(w.ctx, who, ino, toRun, false); err != syscall.ETXTBSY {
				t.Fatalf("a start while it is open for writing: %v", err)
			}
			writes.Release(ino, writer.Handle, 0, false)
			_, err = runs.Open(w.ctx, who, ino, toRun, false)
			w.ok(err)
		})
	}
}

func TestConcurrentStartAndWriter(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	trees := []*Tree{w.tree(2), w.tree(3)}
	ino := w.program(trees...)
	for range 3 {
		var opened [2]vfs.Opened
		var failed [2]error
		var wg sync.WaitGroup
		for i, flags := range []uint32{toRun, syscall.O_WRONLY} {
			wg.Go(func() { opened[i], failed[i] = trees[i].Open(w.ctx, who, ino, flags, false) })
		}
		if wg.Wait(); failed[0] != syscall.ETXTBSY && failed[1] != syscall.ETXTBSY {
			t.Fatalf("neither was refused: %v", failed)
		}
		for i, o := range opened {
			trees[i].Release(ino, o.Handle, 0, false)
		}
	}
}

// A deployment that keeps trying to overwrite a running program must not keep others from starting it.
func TestRefusedWriterHindersNoStart(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	runs, writes := w.tree(2), w.tree(3)
	ino := w.program(runs, writes)
	_, err := runs.Open(w.ctx, who, ino, toRun, false)
	w.ok(err)
	var over atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer over.Store(true)
	for range 2 { // so that one is always being checked
		wg.Go(func() {
			for !over.Load() {
				if _, err := writes.Open(w.ctx, who, ino, toOverwrite, false); err != syscall.ETXTBSY {
					t.Errorf("the writer: %v", err)
					return
				}
			}
		})
	}
	asked := w.hub.calls(server.MethodRunning)
	before := asked.Load()
	w.until(func() bool { return asked.Load() > before+2 })
	_, err = runs.Open(w.ctx, who, ino, toRun, false)
	w.ok(err)
}

func TestRestoredProgramIsBusy(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(2), w.tree(3)
	ino := w.program(a, b)
	const restored = 7
	_, err := b.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
	w.ok(err)
	run, err := b.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
	w.ok(err)
	b.SetOpener(ino, run.Handle, restored)
	b.Runs([]ids.Inode{ino.Shown()}, func(thread uint32) bool { return thread == restored })
	if _, err := a.Open(w.ctx, who, ino, toOverwrite, false); err != syscall.ETXTBSY {
		t.Fatalf("while it runs: %v", err)
	}
	b.Release(ino, run.Handle, 0, false)
	_, err = a.Open(w.ctx, who, ino, toOverwrite, false) // the reader is not one of the job's
	w.ok(err)
}

// A laptop's offline changes arrive as such a commit.
func TestCommitSparesRunningProgram(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(2), w.tree(3)
	ino := w.program(a, b)
	run, err := b.Open(w.ctx, who, ino, toRun, false)
	w.ok(err)
	batch, err := a.Begin(w.ctx, 0)
	w.ok(err)
	w.commit(batch, errs.LockHeld, nil, writeOp(ino, "new"))
	w.commit(batch, 0, nil, renameOp(ino, "program", 0, "old"))
	b.Release(ino, run.Handle, 0, false)
	w.commit(batch, 0, nil, writeOp(ino, "new"))
}
