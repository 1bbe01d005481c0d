package client

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestWrittenPagesStayUntilAChange(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.mount(w.client(2))
	want := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(want)
	check := func(after string) {
		t.Helper()
		if got, err := os.ReadFile(filepath.Join(a.dir, "f")); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("wrong content after %s: %d of %d bytes, %v", after, len(got), len(want), err)
		}
	}
	all := want
	want = all[:1<<20]
	// The kernel may reclaim a page at any time. Locking the pages takes a reader, which would prevent the store.
	for attempt := 1; ; attempt++ {
		f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_CREATE|os.O_WRONLY, 0o644)
		w.ok(err)
		t.Cleanup(func() { f.Close() })
		a.backlog.turn <- struct{}{} // no flush cuts the write
		_, err = f.Write(want)
		<-a.backlog.turn
		w.ok(err)
		w.ok(f.Sync())
		if a.mount.ExpiresNames() { // the reply to a lookup has the new mtime too
			w.ok(a.mount.ExpireName(ids.RootInode, "f"))
		}
		check("a write")
		reads := a.reads.Swap(0)
		if reads == 0 {
			break
		}
		if attempt == 2 {
			t.Fatalf("%d read requests for what was just written", reads)
		}
		w.ok(os.Remove(f.Name()))
	}
	for i, x := range []*mounted{a, b, a, b} {
		g, err := os.OpenFile(filepath.Join(x.dir, "f"), os.O_WRONLY, 0)
		w.ok(err)
		off, data := 777+i*300_000, bytes.Clone(all[2<<20+i:][:1<<20])
		_, err = g.WriteAt(data, int64(off))
		w.ok(err)
		w.ok(g.Sync())
		w.ok(g.Close())
		want = append(want[:off], data...)
		check("an unaligned overwrite")
	}
}

// storeHook is told how many bytes are stored in the page cache.
type storeHook struct {
	kern
	store func(bytes int)
}

func (k storeHook) StorePages(_ ids.Inode, _ uint64, parts [][]byte) error {
	k.store(len(bytes.Join(parts, nil)))
	return nil
}

// A store may wait for a page that a read has locked. That read must end, also while a write waits for the store.
func TestStoreAdmitsOnlyReads(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	began, end := make(chan struct{}), make(chan struct{})
	c.SetKernel(storeHook{kern{func(ids.Inode) {}}, func(int) { close(began); <-end }})
	ctx, req := t.Context(), vfs.Request{}
	e, o, err := c.Create(ctx, req, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
	w.ok(err)
	in := c.inodes.get(e.Attr.Ino)
	w.write(c, in.ino, o.Handle, 0, make([]byte, storeFrom))
	c.backlog.hurry()
	<-began
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(end)
	wg.Go(func() { w.write(c, in.ino, o.Handle, storeFrom-1, []byte("new")) })
	w.until(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.kernel.changing > 0 || in.attr.Size > storeFrom
	})
	n, err := c.Read(ctx, req, in.ino, o.Handle, 0, make([]byte, 2*storeFrom))
	if c.Replied(vfs.OpRead, in.ino); n != storeFrom || err != nil {
		t.Errorf("read %d bytes during the store, want %d: %v", n, storeFrom, err)
	}
}

// Each event happens after a flush has taken its batch, and before it stores the pages.
func TestOutdatedPagesAreNotStored(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	var stored int
	c.SetKernel(storeHook{kern{func(ids.Inode) {}}, func(n int) { stored += n }})
	ctx, req := t.Context(), vfs.Request{}
	open := func(flags uint32) func(*inode, uint64) {
		return func(in *inode, _ uint64) {
			_, err := c.Open(ctx, req, in.ino, flags, false)
			w.ok(err)
		}
	}
	for name, event := range map[string]func(in *inode, fh uint64){
		"nothing":   func(*inode, uint64) {},
		"overwrite": func(in *inode, fh uint64) { w.write(c, in.ino, fh, 5, []byte("new")) },
		"O_TRUNC":   open(syscall.O_WRONLY | syscall.O_TRUNC),
		"reader":    open(syscall.O_RDONLY),
		"mapper":    open(syscall.O_RDWR),
		"truncate": func(in *inode, fh uint64) {
			_, err := c.SetAttr(ctx, req, in.ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: 5})
			w.ok(err)
		},
		"revocation": func(in *inode, _ uint64) {
			in.mu.Lock()
			defer in.mu.Unlock()
			in.hold.Revoke()
		},
	} {
		e, o, err := c.Create(ctx, req, ids.RootInode, name, 0o644, syscall.O_WRONLY)
		w.ok(err)
		w.ok(c.flusher.flush(ctx, req))
		in := c.inodes.get(e.Attr.Ino)
		c.backlog.turn <- struct{}{}
		w.write(c, in.ino, o.Handle, 0, make([]byte, perAnswer))
		b := c.backlog.takeBatch()
		event(in, o.Handle)
		stored = 0
		c.kernel.storePages(ctx, in, b.Files[0].Pending)
		in.mu.Lock()
		if want := name == "nothing"; stored > 0 != want || in.hold.Pages.Paged() != want {
			t.Errorf("after %s: %d bytes stored, paged %v", name, stored, in.hold.Pages.Paged())
		}
		in.hold.End()
		in.mu.Unlock()
		c.backlog.requeue(&b)
		<-c.backlog.turn
	}
}

// An append invalidates only the last page, so the others must still be dropped when the session is in doubt.
func TestAppendLeavesEarlierPagesKnown(t *testing.T) {
	w := newWorld(t)
	a := w.mount(w.client(1))
	path := filepath.Join(a.dir, "f")
	w.ok(os.WriteFile(path, make([]byte, 3*os.Getpagesize()), 0o644))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	w.ok(err)
	defer f.Close()
	m := w.mapped(f, 1)
	m.load(0, 1)
	log, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	w.ok(err)
	defer log.Close()
	_, err = log.WriteString("more")
	w.ok(err)
	a.recovery.dropAllPages()
	a.reads.Store(0)
	if m.load(0, 1); a.reads.Load() == 0 {
		t.Error("the first page is still mapped")
	}
}

// A flush may store a page after the kernel has invalidated it for a write that the client has not executed yet.
func TestOverwriteInvalidatesStoredPages(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ctx, req := t.Context(), vfs.Request{}
	e, o, err := c.Create(ctx, req, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
	w.ok(err)
	var cached atomic.Bool
	invalidate := func(ino ids.Inode) {
		if ino == e.Attr.Ino {
			cached.Store(false)
		}
	}
	c.SetKernel(storeHook{kern{invalidate}, func(int) { cached.Store(true) }})
	w.write(c, e.Attr.Ino, o.Handle, 0, make([]byte, storeFrom))
	w.ok(c.flusher.flush(ctx, req))
	if w.write(c, e.Attr.Ino, o.Handle, storeFrom, []byte("more")); !cached.Load() {
		t.Fatal("no pages are cached after a flush and an append")
	}
	if w.write(c, e.Attr.Ino, o.Handle, 5, []byte("new")); cached.Load() {
		t.Error("an overwritten page is still cached")
	}
}
