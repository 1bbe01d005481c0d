package client

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// ringWritev is writev through a new io_uring.
func ringWritev(fd int, segments [][]byte) (int, error) {
	const (
		opWritev, getEvents = 2, 1
		offEntries          = 0x10000000
		// Words of io_uring_params.
		sqTail, sqArray, cqEntries = 11, 16, 25
	)
	var params [30]uint32
	ring, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&params)), 0)
	if errno != 0 {
		return 0, errno
	}
	defer unix.Close(int(ring))
	var maps [2][]byte
	for i, off := range []int64{0, offEntries} {
		var err error
		if maps[i], err = unix.Mmap(int(ring), off, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
			return 0, err
		}
		defer unix.Munmap(maps[i])
	}
	vector := make([]unix.Iovec, len(segments))
	for i, s := range segments {
		vector[i] = unix.Iovec{Base: &s[0], Len: uint64(len(s))}
	}
	type entry struct {
		op, fd int32
		off    int64
		vector *unix.Iovec
		n      int32
	}
	*(*entry)(unsafe.Pointer(&maps[1][0])) = entry{opWritev, int32(fd), -1, &vector[0], int32(len(vector))}
	defer runtime.KeepAlive(vector)
	word := func(off uint32) *int32 { return (*int32)(unsafe.Pointer(&maps[0][off])) }
	*word(params[sqArray]), *word(params[sqTail]) = 0, 1
	result := word(params[cqEntries] + 8)
	for submit := uintptr(1); *result == 0; submit = 0 {
		if _, _, errno := unix.Syscall6(unix.SYS_IO_URING_ENTER, ring, submit, 1, getEvents, 0, 0); errno != 0 && errno != unix.EINTR {
			return 0, errno
		}
	}
	return int(*result), nil
}

// The kernel sends these appends in several parts.
func TestSplitAppendsStayWhole(t *testing.T) {
	for name, x := range map[string]struct {
		record, segment, records int
		writev                   func(int, [][]byte) (int, error)
	}{
		"write":          {2500 << 10, 2500 << 10, 4, unix.Writev},
		"writev":         {2500 << 10, 2560, 4, unix.Writev},
		"small segments": {1000, 1, 200, unix.Writev},
		"io_uring":       {1000, 1, 200, ringWritev},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "io_uring" {
				skipWithoutRings(t)
			}
			w := newWorld(t)
			mounts := []*mounted{w.mount(w.client(1)), w.mount(w.client(2))}
			w.ok(os.WriteFile(filepath.Join(mounts[0].dir, "log"), nil, 0o644))
			var wg sync.WaitGroup
			for i, m := range mounts {
				f, err := os.OpenFile(filepath.Join(m.dir, "log"), os.O_WRONLY|os.O_APPEND, 0)
				w.ok(err)
				defer f.Close()
				segments := slices.Collect(slices.Chunk(bytes.Repeat([]byte{'a' + byte(i)}, x.record), x.segment))
				wg.Go(func() {
					runtime.LockOSThread() // a ring belongs to its thread
					for n := range x.records {
						if written, err := x.writev(int(f.Fd()), segments); written != x.record {
							t.Errorf("%d bytes are written, %v", written, err)
							return
						}
						if n%3 == 0 { // it tells the kernel the size
							_, _ = f.Stat()
						}
					}
				})
			}
			wg.Wait()
			log, err := os.ReadFile(filepath.Join(mounts[0].dir, "log"))
			if w.ok(err); len(log) != len(mounts)*x.records*x.record {
				t.Fatalf("the log has %d bytes", len(log))
			}
			for r := range slices.Chunk(log, x.record) {
				if own := bytes.Count(r, r[:1]); own != x.record {
					t.Fatalf("a record has %d bytes of the other node", x.record-own)
				}
			}
		})
	}
}

// Nothing counts a worker's calls, so its next append looks like a further part, which must follow the previous one.
func TestRingAppendAfterAGateway(t *testing.T) {
	w := newWorld(t)
	m := w.mount(w.client(1))
	ino, fh := w.file(m.Client, "log")
	f, err := os.OpenFile(filepath.Join(m.dir, "log"), os.O_WRONLY|os.O_APPEND, 0)
	w.ok(err)
	defer f.Close()
	runtime.LockOSThread()
	skipWithoutRings(t)
	for range 3 {
		if n, err := ringWritev(int(f.Fd()), [][]byte{make([]byte, splitFrom)}); n != splitFrom {
			t.Fatalf("%d bytes are written, %v", n, err)
		}
		_, err = m.Client.Write(w.ctx, inProcess, ino, fh, 0, []byte("x"), vfs.WriteInfo{Append: true})
		w.ok(err)
		m.Client.Replied(vfs.OpWrite, ino)
	}
}

func skipWithoutRings(t *testing.T) {
	if _, err := ringWritev(-1, [][]byte{{0}}); err == unix.EPERM || err == unix.ENOSYS {
		t.Skip("io_uring is disabled:", err)
	}
}

// A call whose next part comes too late continues after a reader, and ends short after a writer.
func TestStalledAppend(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "log")
	busy, stop := make(chan vfs.Request), make(chan struct{})
	defer close(stop)
	go func() { // a thread that neither sleeps nor finishes a call
		runtime.LockOSThread()
		req := who
		req.Pid = uint32(unix.Gettid())
		for out := busy; ; {
			select {
			case out <- req:
			case <-stop:
				return
			default:
			}
		}
	}()
	req, part, off := <-busy, make([]byte, splitFrom), uint64(0)
	next := func() error {
		_, err := a.Write(w.ctx, req, ino, fh, off, part, vfs.WriteInfo{Append: true})
		if off += splitFrom; err == nil {
			a.Replied(vfs.OpWrite, ino)
		}
		in := a.inodes.get(ino)
		in.mu.Lock()
		defer in.mu.Unlock()
		in.kernel.appending.lastPart = in.kernel.appending.lastPart.Add(-nextPartLimit)
		return err
	}
	w.ok(next())
	_, err := b.GetAttr(w.ctx, who, ino)
	w.ok(err)
	w.ok(next())
	other, err := b.Open(w.ctx, who, ino, unix.O_WRONLY, false)
	w.ok(err)
	w.write(b, ino, other.Handle, off, []byte("between"))
	if err := next(); !errs.Has(err, errs.Interrupted) {
		t.Errorf("a part after another node's data: %v", err)
	}
}
