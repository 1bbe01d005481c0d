package client

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (x *mounted) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	if f := x.writing.Swap(nil); f != nil {
		req.Waits()
		(*f)()
	}
	return x.Client.Write(ctx, req, ino, fh, off, data, w)
}

// lateInvalidation runs a function before the next invalidation of a range.
type lateInvalidation struct {
	Kernel
	before    atomic.Pointer[func()]
	oldKernel bool
}

func (k *lateInvalidation) StalePages() bool { return k.oldKernel || k.Kernel.StalePages() }

func (k *lateInvalidation) InvalidateInode(ino ids.Inode, off, length int64) (bool, error) {
	if length > 0 {
		if f := k.before.Swap(nil); f != nil {
			(*f)()
		}
	}
	return k.Kernel.InvalidateInode(ino, off, length)
}

// apart returns a hook that runs f on its own goroutine, so that a fatal error leaves no request unanswered.
func apart(f func()) *func() {
	return new(func() {
		var wg sync.WaitGroup
		wg.Go(f)
		wg.Wait()
	})
}

// mappedWrite writes "new" over "old....." directly. Before the write's pages are invalidated, a mapping is read and
// "map" is stored in it.
type mappedWrite struct {
	stale     bool // the kernel reads the page just before the write
	mapsLate  bool // no handle allows a writable mapping before the write
	oldKernel bool
	storeAt   int
}

// run returns what the mapping showed, and the file's content afterwards.
func (mw mappedWrite) run(t *testing.T) (seen, content string) {
	w := newWorld(t)
	a := w.mount(w.client(1))
	kernel := &lateInvalidation{Kernel: a.mount, oldKernel: mw.oldKernel}
	a.SetKernel(kernel)
	path := filepath.Join(a.dir, "f")
	w.ok(os.WriteFile(path, []byte("old....."), 0o644))
	open := func(flags int) *os.File {
		f, err := os.OpenFile(path, flags|syscall.O_NOATIME, 0) // new attributes would make the kernel drop the page
		w.ok(err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	reader, writer := open(os.O_RDONLY), open(os.O_WRONLY)
	mapFile := sync.OnceValue(func() *mapping { return w.mapped(open(os.O_RDWR), 8) })
	if !mw.mapsLate {
		mapFile()
	}
	a.writing.Store(apart(func() {
		if mw.stale {
			w.full(reader, make([]byte, 8))
		}
	}))
	shown := make(chan string, 1)
	kernel.before.Store(apart(func() {
		m := mapFile()
		direct := make([]byte, 3) // this read fills no page
		if _, err := open(os.O_RDWR|os.O_APPEND).ReadAt(direct, 0); err != nil || string(direct) != "new" {
			t.Errorf("a direct read returned %q, %v", direct, err)
		}
		shown <- m.load(0, 8)
		m.store(mw.storeAt, "map")
	}))
	_, err := writer.WriteAt([]byte("new"), 0)
	w.ok(err)
	if len(shown) == 0 {
		t.Fatal("the write invalidated no page")
	}
	b, err := os.ReadFile(path)
	w.ok(err)
	return <-shown, string(b)
}

func TestStoreOverADirectWriteIsKept(t *testing.T) {
	if seen, content := (mappedWrite{}).run(t); seen != "new....." || content != "map....." {
		t.Errorf("the mapping showed %q, and the file has %q", seen, content)
	}
}

func TestOlderPageDoesNotUndoADirectWrite(t *testing.T) {
	for name, mw := range map[string]mappedWrite{
		"mapped before":            {},
		"mapped later":             {mapsLate: true},
		"mapped later, old kernel": {mapsLate: true, oldKernel: true},
	} {
		t.Run(name, func(t *testing.T) {
			mw.stale, mw.storeAt = true, 4
			for range 3 { // the kernel drops the older page itself if its attributes time out meanwhile
				seen, content := mw.run(t)
				if content != "new.map." {
					t.Fatalf("the file has %q", content)
				}
				if seen == "old....." {
					return
				}
			}
			t.Error("the mapping never had an older page")
		})
	}
}
