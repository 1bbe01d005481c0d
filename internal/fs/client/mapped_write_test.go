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

// TestMappingDuringADirectWrite uses a mapping after a write has taken effect, but before its pages are invalidated.
func TestMappingDuringADirectWrite(t *testing.T) {
	for _, tc := range []struct {
		name       string
		stale      bool // the kernel reads the page just before the write
		mapsLate   bool // no handle allows a writable mapping until then
		oldKernel  bool
		seen, want string
		storeAt    int
	}{
		{name: "a store over the write is kept", seen: "new.....", storeAt: 0, want: "map....."},
		{name: "an older page does not undo the write", stale: true, seen: "old.....", storeAt: 4, want: "new.map."},
		{name: "nor does one that is mapped later", stale: true, mapsLate: true, seen: "old.....", storeAt: 4, want: "new.map."},
		{name: "nor on an old kernel", stale: true, mapsLate: true, oldKernel: true, seen: "old.....", storeAt: 4, want: "new.map."},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			a := w.mount(w.client(1))
			kernel := &lateInvalidation{Kernel: a.mount, oldKernel: tc.oldKernel}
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
			if !tc.mapsLate {
				mapFile()
			}
			if tc.stale {
				a.writing.Store(new(func() { w.full(reader, make([]byte, 8)) }))
			}
			seen := make(chan string, 1)
			kernel.before.Store(new(func() {
				m := mapFile()
				direct := make([]byte, 3) // this read fills no page
				if _, err := open(os.O_RDWR|os.O_APPEND).ReadAt(direct, 0); err != nil || string(direct) != "new" {
					t.Errorf("a direct read returned %q, %v", direct, err)
				}
				seen <- m.load(0, 8)
				m.store(tc.storeAt, "map")
			}))
			_, err := writer.WriteAt([]byte("new"), 0)
			w.ok(err)
			if len(seen) == 0 {
				t.Fatal("the write invalidated no page")
			}
			if got := <-seen; got != tc.seen {
				t.Errorf("the mapping showed %q, want %q", got, tc.seen)
			}
			if got, err := os.ReadFile(path); err != nil || string(got) != tc.want {
				t.Errorf("the file has %q, %v; want %q", got, err, tc.want)
			}
		})
	}
}
