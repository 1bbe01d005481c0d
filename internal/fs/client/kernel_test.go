package client

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	machine "github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestMain(m *testing.M) {
	fusefs.GuardMain()
	puppetMain()
	flag.Parse()
	if err := flag.Set("test.parallel", "8"); err != nil { // those that are parallel wait for time-outs
		panic(err)
	}
	os.Exit(m.Run())
}

// mounted is a client behind a real mount, whose answers to questions for
// attributes are crossed by invalidations.
type mounted struct {
	unnaming atomic.Pointer[func()] // called when the kernel has looked, and asks for a name to go
	listings atomic.Int64           // requests for a part of one
	*Client
	mount *fusefs.Mount
	dir   string
	cross atomic.Int32 // so many answers yet
	blind atomic.Bool  // the next lookup comes before the name is there
	reads atomic.Int32 // so many have come

	found   atomic.Pointer[func(name string)] // is called when a name was looked up, before the kernel hears of it
	writing atomic.Pointer[func()]            // is called before the next write
}

func (x *mounted) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	x.reads.Add(1)
	return x.Client.Read(ctx, req, ino, fh, off, buf)
}

func (x *mounted) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	x.listings.Add(1)
	return x.Client.ReadDir(ctx, req, dir, fh, cookie, plus, emit)
}

func (x *mounted) Unlink(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	if f := x.unnaming.Swap(nil); f != nil {
		(*f)()
	}
	return x.Client.Unlink(ctx, req, dir, name)
}

func (x *mounted) Rmdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	if f := x.unnaming.Swap(nil); f != nil {
		(*f)()
	}
	return x.Client.Rmdir(ctx, req, dir, name)
}

func (x *mounted) Rename(ctx context.Context, req vfs.Request, dir ids.Inode, name string, to ids.Inode, newName string, flags uint32) error {
	if f := x.unnaming.Swap(nil); f != nil {
		(*f)()
	}
	return x.Client.Rename(ctx, req, dir, name, to, newName, flags)
}

func (x *mounted) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	if x.blind.CompareAndSwap(true, false) {
		return vfs.Entry{}, errs.NotFound.Err()
	}
	e, err := x.Client.Lookup(ctx, req, parent, name)
	if f := x.found.Load(); f != nil {
		(*f)(name)
	}
	return e, err
}

func (x *mounted) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	e, err := x.Client.GetAttr(ctx, req, ino)
	if ino != ids.RootInode && x.cross.Load() > 0 && x.cross.Add(-1) >= 0 {
		if _, err := x.mount.InvalidateInode(ino, 0, 0); err != nil {
			return e, err
		}
	}
	return e, err
}

// mount shows a client's tree to the kernel until the test ends.
func (w *world) mount(c *Client) *mounted {
	w.t.Helper()
	machine.Root(w.t, "to mount")
	x := &mounted{Client: c, dir: w.t.TempDir()}
	x.mount = fusefs.New(fusefs.Config{Dir: x.dir, Tree: x, Guard: true})
	c.SetKernel(x.mount)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := x.mount.Run(ctx); err != nil {
			w.t.Error(err)
		}
	})
	w.t.Cleanup(func() { cancel(); wg.Wait() })
	select {
	case <-x.mount.Ready():
	case <-time.After(30 * time.Second):
		w.t.Fatal("not mounted")
	}
	return x
}

// TestReadGoesByTheSizeOfItsTime: a file that another node made longer, or
// shorter, is read to its end through a descriptor that was open before, though
// recalls cross the kernel's questions for its attributes, which then throws the
// answers away.
func TestReadGoesByTheSizeOfItsTime(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	ino, fh := w.file(b, "f")
	f, err := os.Open(filepath.Join(a.dir, "f"))
	w.ok(err)
	defer f.Close()
	buf := make([]byte, 100)
	for i, text := range []string{"one", "longer", "", "again", "x"} {
		_, err := b.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize})
		w.ok(err)
		w.write(b, ino, fh, 0, []byte(text))
		a.cross.Store(int32(i % 4))
		n, err := unix.Pread(int(f.Fd()), buf, 0)
		w.ok(err)
		if got := string(buf[:n]); got != text {
			t.Errorf("read %q, another node had written %q", got, text)
		}
	}
}

// TestCutOfWhatAnotherMadeLonger: while a program changes the size of a file the
// kernel takes no answer to its questions, which must not be waited for then.
func TestCutOfWhatAnotherMadeLonger(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	ino, fh := w.file(b, "f")
	f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_RDWR, 0)
	w.ok(err)
	defer f.Close()
	for _, size := range []int64{3, 100} {
		w.write(b, ino, fh, 0, []byte("longer"))
		w.ok(f.Truncate(size))
		fi, err := f.Stat()
		w.ok(err)
		if fi.Size() != size {
			t.Errorf("cut to %d bytes, it has %d", size, fi.Size())
		}
	}
}

// TestWriteTakesCapabilities: another node gives a program capabilities that is open
// here. The next write takes them away while the kernel has the page locked for it.
func TestWriteTakesCapabilities(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	ino, fh := w.file(b, "f")
	w.write(b, ino, fh, 0, []byte("program"))
	f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_RDWR, 0)
	w.ok(err)
	defer f.Close()
	for range 2 { // before the second the kernel believes that there are none
		w.ok(b.SetXattr(w.ctx, who, ino, meta.Capabilities, make([]byte, 20), 0))
		_, err = f.WriteAt([]byte("P"), 0)
		w.ok(err)
		for _, c := range []*Client{a.Client, b} {
			if v, err := c.GetXattr(w.ctx, who, ino, meta.Capabilities); !errs.Has(err, errs.NoData) {
				t.Errorf("node %d: a changed program has capabilities: %v %v", c.cfg.Self, v, err)
			}
		}
	}
}

// TestCreateOpensWhatItMay: another node makes a file between the kernel's lookup and
// its creation of the same name here, which then opens a file of somebody else. The
// kernel judges nothing that it takes for new.
func TestCreateOpensWhatItMay(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	w.ok(os.Chmod(a.dir, 0o777))
	_, _, err := b.Create(w.ctx, who, ids.RootInode, "private", 0o600, syscall.O_RDWR)
	w.ok(err)
	dir, err := os.Open(a.dir)
	w.ok(err)
	defer dir.Close()
	open := func(uid int, name string) error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		unix.SetfsuidRetUid(uid)
		defer unix.SetfsuidRetUid(0)
		a.blind.Store(true)
		fd, err := unix.Openat(int(dir.Fd()), name, unix.O_RDWR|unix.O_CREAT, 0o600)
		if err == nil {
			unix.Close(fd)
		}
		return err
	}
	if err := open(1000, "private"); err != unix.EACCES {
		t.Errorf("a private file: %v", err)
	}
	w.ok(open(0, "private"))
}
