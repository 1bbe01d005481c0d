package client

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// sendFrom returns what sendfile delivers from an offset of a file.
func sendFrom(f *os.File, off int) ([]byte, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	for at, n := int64(off), 1; n > 0 && err == nil; {
		n, err = unix.Sendfile(int(w.Fd()), int(f.Fd()), &at, 32<<10)
	}
	if w.Close(); err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// Neither sendfile nor copy_file_range asks for the file's size.
func TestSendfileSeesAppends(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	ino, fh := w.file(b, "f")
	path := filepath.Join(a.dir, "f")
	f, err := os.Open(path)
	w.ok(err)
	defer f.Close()
	size := 0
	for _, n := range []int{7, 1, os.Getpagesize() - 8, 1, 9000} {
		text := bytes.Repeat([]byte("x"), n)
		w.write(b, ino, fh, uint64(size), text)
		if got, err := sendFrom(f, size); err != nil || !bytes.Equal(got, text) {
			t.Fatalf("sendfile at %d gives %d bytes of %d, %v", size, len(got), n, err)
		}
		size += n

		recall := func() {
			_, err := b.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o644})
			w.ok(err)
		}
		recall()
		if got, err := sendFrom(f, size-1); err != nil || string(got) != "x" {
			t.Fatalf("a file of %d bytes that has not grown ends with %q, %v", size, got, err)
		}
		recall()
		if end, err := f.Seek(0, io.SeekEnd); err != nil || end != int64(size) {
			t.Fatalf("a file of %d bytes ends at %d, %v", size, end, err)
		}
	}

	to, err := os.Create(filepath.Join(a.dir, "copy"))
	w.ok(err)
	defer to.Close()
	w.write(b, ino, fh, uint64(size), []byte("the rest"))
	for off, n := int64(size), 1; n > 0; {
		n, err = unix.CopyFileRange(int(f.Fd()), &off, int(to.Fd()), nil, 100, 0)
		w.ok(err)
	}
	if got, err := os.ReadFile(to.Name()); string(got) != "the rest" {
		t.Errorf("copy_file_range has copied %q, %v", got, err)
	}
}

// The size that a recall leaves in the kernel is larger than the file. No reader may see the excess.
func TestOverstatedSizeStaysHidden(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	ino, fh := w.file(b, "f")
	const text = "the whole file"
	w.write(b, ino, fh, 0, []byte(text))
	var over atomic.Bool
	var wg sync.WaitGroup
	for name, sizeOf := range map[string]func(*os.File) (int, error){
		"sendfile": func(f *os.File) (int, error) { got, err := sendFrom(f, 0); return len(got), err },
		"pread":    func(f *os.File) (int, error) { return unix.Pread(int(f.Fd()), make([]byte, 100), 0) },
		"lseek":    func(f *os.File) (int, error) { end, err := f.Seek(0, io.SeekEnd); return int(end), err },
	} {
		wg.Go(func() {
			runtime.LockOSThread()
			f, err := os.Open(filepath.Join(a.dir, "f"))
			for size := len(text); !over.Load(); size, err = sizeOf(f) {
				if err != nil || size != len(text) {
					t.Errorf("%s finds %d bytes instead of %d, %v", name, size, len(text), err)
					break
				}
			}
			f.Close()
		})
	}
	for range testenv.Pick(50, 200, 5000) {
		reads := a.reads.Load()
		_, err := b.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o644})
		w.ok(err)
		w.until(func() bool { return a.reads.Load() > reads || t.Failed() })
	}
	over.Store(true)
	wg.Wait()
}

// LMDB finds the new pages of its database through the first.
func TestMappingSeesGrowth(t *testing.T) {
	for name, flags := range map[string]int{"reader": unix.O_RDONLY, "writer": unix.O_RDWR} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			a, b, p := w.mount(w.client(1)), w.client(2), w.puppet()
			ino, fh := w.file(b, "f")
			w.write(b, ino, fh, 0, []byte{1})
			p.do("map", p.open(filepath.Join(a.dir, "f"), flags))
			for _, off := range []int{200_000, 400_000} {
				p.do("load", 0)
				w.write(b, ino, fh, uint64(off), []byte{7})
				p.do("load", 0)
				if got, en := p.try("load", off); got != "7" {
					t.Fatalf("the byte at %d is %q, %v", off, got, en)
				}
			}
		})
	}
}

func TestFutexSeesAnotherNode(t *testing.T) {
	for name, timeout := range map[string]int{"without a timeout": 0, "with a timeout": 3600} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			a, b, p := w.mount(w.client(1)), w.client(2), w.puppet()
			ino, fh := w.file(b, "f")
			w.write(b, ino, fh, 0, make([]byte, 8))
			p.do("map", p.open(filepath.Join(a.dir, "f"), unix.O_RDWR))
			p.do("load", 0)
			var result atomic.Pointer[unix.Errno]
			go func() { _, en := p.try("await", timeout); result.Store(&en) }()
			waits := func(thread int) bool { _, waits := procinfo.FutexAddress(thread); return waits }
			w.until(func() bool { return slices.ContainsFunc(procinfo.Threads(p.pid), waits) })

			reads := a.reads.Load()
			w.write(b, ino, fh, 4, []byte{1}) // beside the futex
			testenv.Await(t, "the waiter reads the futex again", func() bool { return a.reads.Load() > reads })
			if en := result.Load(); en != nil {
				t.Fatalf("the wait has ended with %v, although the futex is unchanged", *en)
			}
			w.write(b, ino, fh, 0, []byte{1})
			testenv.Await(t, "the wait ends", func() bool { return result.Load() != nil })
			if en := *result.Load(); en != unix.EAGAIN {
				t.Errorf("the wait has ended with %v", en)
			}
		})
	}
}
