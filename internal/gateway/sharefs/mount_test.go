package sharefs_test

import (
	"context"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

func TestMain(m *testing.M) {
	fusefs.GuardMain()
	os.Exit(m.Run())
}

// mount shows the first node's file system to the kernel. The tests use it only through system calls, because the
// runtime cannot stop a thread that waits for this process anywhere else.
func (r *rig) mount() (dir string) {
	testenv.Root(r.t, "to mount")
	dir = r.t.TempDir()
	m := fusefs.New(fusefs.Config{Dir: dir, Tree: r.Nodes[0].Client, Guard: true})
	r.Nodes[0].Client.SetKernel(m)
	r.Nodes[0].Files.SetKernel(m)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- m.Run(ctx) }()
	select {
	case <-m.Ready():
	case err := <-done:
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { cancel(); <-done })
	return dir + "/"
}

func (r *rig) open(path string, flags int) int {
	r.t.Helper()
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
	r.ok(err)
	r.t.Cleanup(func() { unix.Close(fd) })
	return fd
}

func (r *rig) reads(fd int, off int, want string) {
	r.t.Helper()
	buf := make([]byte, len(want)+1)
	if n, err := unix.Pread(fd, buf, int64(off)); err != nil || string(buf[:n]) != want {
		r.t.Errorf("the program reads %.20q at %d, want %.20q; %v", buf[:max(n, 0)], off, want, err)
	}
}

func TestProgramsSeeContentAtOnce(t *testing.T) {
	r := newRig(t)
	mount := r.mount()
	const size = 1 << 20
	id := r.write(r.a, "f", strings.Repeat("a", size))
	fd := r.open(mount+"f", unix.O_RDWR)
	r.reads(fd, size-3, "aaa")
	o, err := r.a.Open(r.ctx, id, true, true)
	r.ok(err)
	defer o.Close()
	r.ok(o.WriteAt(r.ctx, []byte("bbbb"), size-2))
	r.reads(fd, size-3, "abbbb")
	r.ok(o.Truncate(r.ctx, size-2))
	r.reads(fd, size-3, "a")

	mapped, err := unix.Mmap(fd, 0, size/2, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	r.ok(err)
	defer unix.Munmap(mapped)
	var pipe [2]int
	r.ok(unix.Pipe2(pipe[:], unix.O_CLOEXEC))
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	move := func(to, from []byte) {
		r.ok(second(unix.Write(pipe[1], from)))
		r.ok(second(unix.Read(pipe[0], to)))
	}
	buf := make([]byte, 4)
	move(mapped[:2], []byte("mm"))
	r.ok(second(o.ReadAt(r.ctx, buf, 0)))
	if string(buf) != "mmaa" {
		t.Errorf("after a store to the mapping, the gateway reads %q", buf)
	}
	move(mapped[:1], []byte("M"))
	r.ok(o.WriteAt(r.ctx, []byte("g"), 2))
	if move(buf, mapped[:4]); string(buf) != "Mmga" {
		t.Errorf("after the gateway's write, the mapping has %q", buf)
	}
	move(mapped[size/4:][:1], []byte("M"))
	r.ok(o.Truncate(r.ctx, 4))
	r.has(r.b, "f", "Mmga")

	r.ok(second(r.a.SetAttr(r.ctx, id, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o755}, 0)))
	r.ok(unix.Access(mount+"f", unix.X_OK))
}

func TestProgramsSeeNamesAtOnce(t *testing.T) {
	r := newRig(t)
	mount, top := r.mount(), sharefstest.Root
	dir := r.mkdir(r.a, "d")
	lists := func(want ...string) {
		t.Helper()
		buf := make([]byte, 4096)
		n, err := unix.ReadDirent(r.open(mount+"d", unix.O_RDONLY), buf)
		r.ok(err)
		if _, _, names := unix.ParseDirent(buf[:n], -1, nil); !slices.Equal(names, want) {
			t.Errorf("the program lists %q, want %q", names, want)
		}
	}
	lists()
	r.refused(unix.Access(mount+"d/f", 0), unix.ENOENT)
	r.write(r.a, "d/f", "first")
	first := r.open(mount+"d/f", unix.O_RDONLY)
	r.reads(first, 0, "first")
	lists("f")
	r.ok(second(r.upload(r.a, dir, "second").Commit(r.ctx, "f", nil)))
	r.reads(r.open(mount+"d/f", unix.O_RDONLY), 0, "second")
	r.reads(first, 0, "first")
	r.ok(r.a.Rename(r.ctx, dir, "f", dir, "g", false))
	r.refused(unix.Access(mount+"d/f", 0), unix.ENOENT)
	lists("g")
	r.ok(r.a.Remove(r.ctx, dir, "g"))
	r.refused(unix.Access(mount+"d/g", 0), unix.ENOENT)
	r.ok(second(unix.Write(r.open(mount+"d/h", unix.O_WRONLY|unix.O_CREAT), []byte("program"))))
	r.has(r.a, "d/h", "program")

	runtime.LockOSThread() // for good, so that the thread ends with its working directory
	r.ok(unix.Unshare(unix.CLONE_FS))
	r.ok(unix.Chdir(mount + "d"))
	defer unix.Chdir("/")
	r.ok(r.a.Rename(r.ctx, top, "d", top, "e", false))
	r.refused(unix.Access(mount+"d", 0), unix.ENOENT)
	if cwd, err := unix.Getwd(); cwd != mount+"e" {
		t.Errorf("the working directory is %q, %v", cwd, err)
	}
}

func TestProgramsSeeHolesAtOnce(t *testing.T) {
	r := newRig(t)
	mount := r.mount()
	id := r.write(r.a, "f", "abcd")
	fd := r.open(mount+"f", unix.O_RDWR)
	r.reads(fd, 0, "abcd")
	o, err := r.a.Open(r.ctx, id, true, true)
	r.ok(err)
	defer o.Close()
	r.ok(o.Fallocate(r.ctx, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 1, 2))
	r.reads(fd, 0, "a\x00\x00d")
	r.ok(o.Fallocate(r.ctx, 0, 9000, 2))
	r.reads(fd, 8999, "\x00\x00\x00")
}
