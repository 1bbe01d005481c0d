package client

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// copyingKernel has a copy of a mapped page on its way, for which an invalidation does not wait.
type copyingKernel struct {
	kern
	deliver func()
}

func newCopyingKernel(deliver func()) copyingKernel {
	return copyingKernel{kern{func(ids.Inode) {}}, sync.OnceFunc(deliver)}
}

func (k copyingKernel) AwaitWriteBacks(context.Context, ids.Inode) error {
	k.deliver()
	return nil
}

// writeBack writes a page of a mapping back.
func writeBack(t *testing.T, tree vfs.Tree, ino ids.Inode, page string) {
	if _, err := tree.Write(t.Context(), who, ino, 0, 0, []byte(page), vfs.WriteInfo{FromCache: true}); err != nil {
		t.Errorf("the page was refused: %v", err)
	}
	tree.Replied(vfs.OpWrite, ino)
}

func TestLeaseStaysUntilPagesHaveArrived(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("...."))
	a.SetKernel(newCopyingKernel(func() { writeBack(t, a, ino, "aa..") }))
	theirs := w.open(b, ino)
	w.write(b, ino, theirs, 2, []byte("bb"))
	w.wantContent(b, ino, theirs, "aabb")
}

// The kernel holds pages back until a truncation is answered, and the truncation waits at the gate.
func TestRevocationLetsATruncationReleasePages(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("...."))
	a.SetKernel(newCopyingKernel(func() {
		if _, err := a.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: 3}); err != nil {
			t.Error(err)
		}
		writeBack(t, a, ino, "aa.")
	}))
	w.wantContent(b, ino, w.open(b, ino), "aa.")
}

func TestPageWithoutItsLeaseIsRefused(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	theirs := w.open(b, ino)
	w.write(b, ino, theirs, 0, []byte("new"))
	if _, err := a.Write(w.ctx, who, ino, fh, 0, []byte("old"), vfs.WriteInfo{FromCache: true}); err == nil {
		t.Error("the page was accepted")
	}
	if err := a.Fsync(w.ctx, who, ino, fh, false); err == nil {
		t.Error("fsync does not report the loss")
	}
	w.wantContent(b, ino, theirs, "new")
}

func TestCopiedPageDoesNotUndoADirectWrite(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("...."))
	c.SetKernel(newCopyingKernel(func() { writeBack(t, c, ino, "mm..") }))
	o, err := c.Open(w.ctx, who, ino, syscall.O_WRONLY, false)
	w.ok(err)
	w.write(c, ino, o.Handle, 2, []byte("ww"))
	w.wantContent(c, ino, fh, "mmww")
}

// The process is killed while it invalidates the page under a direct write.
func TestDirectWriteAndPageAcrossARestart(t *testing.T) {
	for name, c := range map[string]struct {
		refilled   bool // the kernel has read the page again after the write
		page, want string
	}{
		"older page": {false, "mm..", "mmww"},
		"newer page": {true, "mmmm", "mmmm"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWoods(t)
			a := w.first(2)
			e, mapped, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
			w.ok(err)
			ino := e.Attr.Ino
			writeBack(t, a, ino, "....")
			o, err := a.Open(w.ctx, who, ino, syscall.O_WRONLY, false)
			w.ok(err)
			var next *life
			a.SetKernel(kern{func(ids.Inode) {
				if fill := who; c.refilled {
					fill.FillsPages = true
					_, err := a.Read(w.ctx, fill, ino, mapped.Handle, 0, make([]byte, 4))
					w.ok(err)
					a.Replied(vfs.OpRead, ino)
				}
				next = w.born(2, w.kill(a))
			}})
			_, err = a.Write(w.ctx, who, ino, o.Handle, 2, []byte("ww"), vfs.WriteInfo{})
			w.ok(err)
			kernel := newCopyingKernel(func() { writeBack(t, next, ino, c.page) })
			next.SetKernel(kernel)
			go next.Run(w.ctx)
			kernel.deliver() // unless the next process has asked for the page already
			w.reads(next.Tree, ino, mapped.Handle, c.want)
		})
	}
}

// Two nodes take turns on one page, and the kernel begins each write-back behind many others.
func TestNodesTakeTurnsOnAMappedPage(t *testing.T) {
	const rounds, others = 6, 256
	w := newWorld(t)
	page := os.Getpagesize()
	type node struct {
		shared, own *mapping
		files       []*os.File
	}
	var nodes []node
	// Both mounts come first. Starting a guard closes this process's files in the child, and this process might not
	// be able to answer that before the child has started.
	mounts := []*mounted{w.mount(w.client(1)), w.mount(w.client(2))}
	for i, name := range []string{"one", "two"} {
		x, n := mounts[i], node{}
		open := func(name string, size int) *mapping {
			f, err := os.OpenFile(filepath.Join(x.dir, name), os.O_RDWR|os.O_CREATE, 0o644)
			w.ok(err)
			t.Cleanup(func() { f.Close() })
			w.ok(f.Truncate(int64(size)))
			n.files = append(n.files, f)
			return w.mapped(f, size)
		}
		n.own = open(name, 2*others*page)
		n.shared = open("shared", page)
		nodes = append(nodes, n)
	}
	want := ""
	for round := range rounds {
		n := nodes[round%2]
		// A store must not wait for a write-back: it would keep this process, which serves the mount, from allocating memory.
		w.ok(errors.Join(n.files[0].Sync(), n.files[1].Sync()))
		for i := range others {
			n.own.store(2*i*page, "x")
		}
		n.shared.store(round, "s")
		if want += "s"; n.shared.load(0, len(want)) != want {
			t.Fatalf("round %d shows %q", round, n.shared.load(0, len(want)))
		}
		for _, f := range n.files {
			w.ok(unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE))
		}
	}
}
