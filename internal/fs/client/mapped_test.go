package client

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// mapping is a file's content mapped by this process, which also serves it. So it is
// only touched in system calls that let go of the process's memory while they wait for a
// page: else nobody could answer.
type mapping struct {
	t testing.TB
	b []byte
}

func (w *world) mapped(f *os.File, length int) *mapping {
	w.t.Helper()
	b, err := unix.Mmap(int(f.Fd()), 0, length, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	w.ok(err)
	w.t.Cleanup(func() {
		unix.Msync(b, unix.MS_SYNC) // munmap would wait for dirty pages while it keeps this process from allocating memory
		unix.Munmap(b)
	})
	return &mapping{w.t, b}
}

// move copies between b and the mapping.
func (m *mapping) move(how func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), off int, b []byte) {
	here := []unix.Iovec{{Base: &b[0], Len: uint64(len(b))}}
	there := []unix.RemoteIovec{{Base: uintptr(unsafe.Pointer(&m.b[off])), Len: len(b)}}
	if n, err := how(os.Getpid(), here, there, 0); n != len(b) {
		m.t.Errorf("%d bytes of a mapping: %v", n, err)
	}
}

func (m *mapping) store(off int, s string) { m.move(unix.ProcessVMWritev, off, []byte(s)) }

func (m *mapping) load(off, n int) string {
	b := make([]byte, n)
	m.move(unix.ProcessVMReadv, off, b)
	return string(b)
}

// TestReadersHoldNoPagesBack: on each of two nodes many programs wait for a file that
// the other one has changed in a mapping. The kernel has a line for their reads and for
// the page that is waited for over there.
func TestReadersHoldNoPagesBack(t *testing.T) {
	const readers, apart = 80, 1 << 20 // what the kernel reads at once
	w := newWorld(t)
	nodes := []*mounted{w.mount(w.client(1)), w.mount(w.client(2))}
	names := []string{"one", "two"}
	own, others := make([]*mapping, 2), make([]*mapping, 2)
	open := func(x *mounted, name string) *mapping {
		f, err := os.OpenFile(filepath.Join(x.dir, name), os.O_RDWR|os.O_CREATE, 0o644)
		w.ok(err)
		defer f.Close()
		w.ok(f.Truncate(readers * apart))
		return w.mapped(f, readers*apart)
	}
	for i, x := range nodes {
		own[i], others[1-i] = open(x, names[i]), open(nodes[1-i], names[i])
	}
	for i := range nodes {
		own[i].store(0, names[i])
	}
	gate := make(chan struct{}) // recalls arrive late, as from far away
	for _, x := range nodes {
		p := port{w.hub, x.cfg.Self}
		recall := w.hub.h[p.self][server.MethodRecall]
		p.Handle(server.MethodRecall, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
			<-gate
			return recall(ctx, from, req, data)
		})
		x.reads.Store(0)
	}
	epochs := []uint64{nodes[0].sess.Epoch(), nodes[1].sess.Epoch()}
	var wg sync.WaitGroup
	for i := range nodes {
		want := names[1-i]
		for n := range readers {
			wg.Go(func() {
				if got := others[i].load(n*apart, len(want)); n == 0 && got != want {
					t.Errorf("node %d reads %q of what was %q", i+1, got, want)
				}
			})
		}
	}
	w.until(func() bool { return nodes[0].reads.Load() >= 64 && nodes[1].reads.Load() >= 64 })
	close(gate)
	wg.Wait()
	for i, x := range nodes {
		if x.sess.Epoch() != epochs[i] {
			t.Errorf("node %d has lost its session", i+1)
		}
	}
}

// TestMappedChangesCount: what programs have stored in a mapping is found by SEEK_DATA,
// and does not move a time of change that was set after it.
func TestMappedChangesCount(t *testing.T) {
	w := newWorld(t)
	a := w.mount(w.client(1))
	f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_RDWR|os.O_CREATE, 0o644)
	w.ok(err)
	defer f.Close()
	w.ok(f.Truncate(1 << 20))
	m := w.mapped(f, 1<<20)
	m.store(300<<10, "data")
	if at, err := unix.Seek(int(f.Fd()), 0, unix.SEEK_DATA); err != nil || at != 300<<10 {
		t.Errorf("data at %d, %v", at, err)
	}
	m.store(0, "more")
	set := time.Unix(1e9, 5)
	w.ok(os.Chtimes(f.Name(), set, set))
	w.ok(unix.Msync(m.b, unix.MS_SYNC))
	if fi, err := f.Stat(); err != nil || !fi.ModTime().Equal(set) {
		t.Errorf("changed at %v, %v", fi.ModTime(), err)
	}
	m.store(0, "last")
	w.ok(unix.Msync(m.b, unix.MS_SYNC))
	if fi, err := f.Stat(); err != nil || fi.ModTime().Equal(set) {
		t.Errorf("a later change does not count: %v", err)
	}
}

// TestWriteKeepsPages: a program that writes to a file, and looks at its attributes, goes
// on reading from the kernel's pages; and it is told what is true.
func TestWriteKeepsPages(t *testing.T) {
	const size = 4 << 20
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_RDWR|os.O_CREATE, 0o644)
	w.ok(err)
	defer f.Close()
	_, err = f.Write(make([]byte, size))
	w.ok(err)
	fi, err := f.Stat()
	w.ok(err)
	ino := ids.Inode(fi.Sys().(*syscall.Stat_t).Ino)
	buf := make([]byte, size)
	w.full(f, buf)
	// The kernel may reclaim an unlocked page at any time. An invalidation drops locked pages too.
	w.ok(unix.Mlock(w.mapped(f, size).b))
	a.reads.Store(0)
	for i := range 20 {
		_, err = f.WriteAt([]byte{byte(i)}, 5)
		w.ok(err)
		was := fi.ModTime()
		fi, err = f.Stat()
		w.ok(err)
		if !fi.ModTime().After(was) {
			t.Error("the time of change stays")
		}
		w.full(f, buf)
		if buf[5] != byte(i) {
			t.Errorf("read %d, %d was written", buf[5], i)
		}
	}
	if n := a.reads.Load(); n > 0 {
		t.Errorf("the kernel has read %d times again", n)
	}
	// Another node takes rights away: the kernel must hear of that.
	_, err = b.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
	w.ok(err)
	_, err = f.WriteAt([]byte("x"), 5)
	w.ok(err)
	_, err = f.Stat()
	w.ok(err)
	var st unix.Statx_t
	w.ok(unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MODE, &st))
	if st.Mode&0o777 != 0o600 {
		t.Errorf("the kernel judges by mode %o", st.Mode)
	}
}

func (w *world) full(f *os.File, buf []byte) {
	w.t.Helper()
	n, err := f.ReadAt(buf, 0)
	w.ok(err)
	if n != len(buf) {
		w.t.Errorf("read %d bytes", n)
	}
}

// BenchmarkWriteAndRead: 4 KiB written and 4 KiB read in turns, anywhere in a file of
// 32 MiB, on ext4 (or whatever has the temporary directory) and on a mount.
func BenchmarkWriteAndRead(b *testing.B) {
	w := newWorld(b)
	for where, dir := range map[string]string{"local": b.TempDir(), "unum": w.mount(w.client(1)).dir} {
		f, err := os.OpenFile(filepath.Join(dir, "f"), os.O_RDWR|os.O_CREATE, 0o644)
		w.ok(err)
		defer f.Close()
		all, page := make([]byte, 32<<20), make([]byte, 4<<10)
		_, err = f.Write(all)
		w.ok(err)
		w.full(f, all)
		b.Run(where, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				_, err := f.WriteAt(page, int64(i*7919%8192)<<12)
				w.ok(err)
				_, err = f.ReadAt(page, int64(i*104729%8192)<<12)
				w.ok(err)
			}
		})
	}
}

// slowBlocks holds up who fetches blocks.
type slowBlocks struct {
	*blocks
	gate atomic.Pointer[chan struct{}]
	held atomic.Int32
}

func (b *slowBlocks) Get(ctx context.Context, n ids.BlockName) ([]byte, error) {
	if g := b.gate.Load(); g != nil {
		b.held.Add(1)
		select {
		case <-*g:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return b.blocks.Get(ctx, n)
}

// TestNoOldPagesAfterACut: a program waits for the content of a file, and so does the recall of
// its lease, when the node is cut off. Another node changes the file. Here nobody sees the old
// pages afterwards, and none is written back over what the other one has synced.
func TestNoOldPagesAfterACut(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	const size, head = 16 << 20, 64 << 10
	w := newWorld(t)
	a := w.client(1)
	ino, afh := w.file(a, "f")
	for off := uint64(0); off < size; off += 1 << 20 {
		w.write(a, ino, afh, off, bytes.Repeat([]byte("o"), 1<<20))
	}
	w.ok(a.Fsync(w.ctx, who, ino, afh, false))
	a.Release(ino, afh, 0, false)
	slow := &slowBlocks{blocks: w.b}
	c := New(Config{Self: 2, Group: ids.RootGroup, Peers: port{w.hub, 2}, Blocks: slow, Members: func() []ids.Node { return w.lead }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler)})
	Serve(port{w.hub, 2}, func(ids.Group) *Client { return c })
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	b := w.mount(c)
	f, err := os.OpenFile(filepath.Join(b.dir, "f"), os.O_RDWR, 0)
	w.ok(err)
	defer f.Close()
	buf := make([]byte, head)
	_, err = f.WriteAt([]byte("O"), 5)
	w.ok(err)
	w.full(f, buf)
	w.ok(f.Sync())
	m := w.mapped(f, 4096)

	gate := make(chan struct{})
	slow.gate.Store(&gate)
	read := make(chan error, 1)
	go func() { _, err := f.ReadAt(make([]byte, 4096), size-8192); read <- err }()
	w.until(func() bool { return slow.held.Load() > 0 })
	opened := make(chan uint64, 1)
	before := w.hub.calls(server.MethodRecall).Load()
	go func() {
		o, err := a.Open(w.ctx, who, ino, syscall.O_RDWR, false)
		if err != nil {
			t.Error(err)
		}
		opened <- o.Handle
	}()
	w.until(func() bool { return w.hub.calls(server.MethodRecall).Load() > before && c.inodes.get(ino).isRevoked() })
	w.hub.away.Store(1 << 2)
	afh = <-opened
	synced := bytes.Repeat([]byte("n"), head)
	w.write(a, ino, afh, 0, synced)
	w.ok(a.Fsync(w.ctx, who, ino, afh, false))
	time.Sleep(2 * time.Second) // the length of the cut: the recall is given up

	w.hub.away.Store(0)
	slow.gate.Store(nil)
	close(gate)
	w.ok(<-read)
	w.until(c.sess.Ready)
	if got := m.load(0, 8); got != "nnnnnnnn" {
		t.Errorf("a mapping on the node that was cut off has %q", got)
	}
	m.store(100, "X")
	unix.Msync(m.b, unix.MS_SYNC) // may be refused: the handle is of before
	f.Sync()
	_, err = a.Read(w.ctx, who, ino, afh, 0, buf)
	w.ok(err)
	a.Replied(vfs.OpRead, ino)
	if !bytes.Equal(buf[:100], synced[:100]) || !bytes.Equal(buf[101:], synced[101:]) {
		t.Errorf("what was synced reads %q", buf[:8])
	}
	g, err := os.Open(f.Name())
	w.ok(err)
	defer g.Close()
	w.full(g, buf)
	if !bytes.Equal(buf[:100], synced[:100]) || !bytes.Equal(buf[101:], synced[101:]) {
		t.Errorf("the node that was cut off reads %q", buf[:8])
	}
}

func (in *inode) isRevoked() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.hold.Revoking()
}
