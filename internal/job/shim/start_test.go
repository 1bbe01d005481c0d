package shim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// run starts a program of root's as a shim does, and returns its exit code and how much
// memory the start took, in bytes.
func run(t *testing.T, p jobapi.Program) (code int, taken uint64) {
	t.Helper()
	testenv.Root(t, "programs are started as any user")
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // fork says why
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	pid, _, failed := start(&Spec{Program: p}, shares(), nil)
	runtime.ReadMemStats(&after)
	if failed != nil {
		t.Fatalf("%+v", failed)
	}
	var ws syscall.WaitStatus
	if _, err := syscall.Wait4(pid, &ws, 0, nil); err != nil {
		t.Fatal(err)
	}
	return ws.ExitStatus(), after.TotalAlloc - before.TotalAlloc
}

// TestLongPath: a start takes memory for the arguments once, however many directories are
// looked through, and no more of those than somebody may mean.
func TestLongPath(t *testing.T) {
	p := jobapi.Program{Argv: [][]byte{[]byte("true")}, Env: [][]byte{[]byte("PATH=" + strings.Repeat("/nowhere:", 100) + "/bin:/usr/bin")}, Cwd: []byte("/")}
	for range 10 {
		p.Argv = append(p.Argv, bytes.Repeat([]byte("x"), 100<<10))
	}
	if code, taken := run(t, p); code != 0 || taken > 8<<20 {
		t.Errorf("code %d, %d bytes for 1 MB of arguments", code, taken)
	}
	p.Env = [][]byte{[]byte("PATH=" + strings.Repeat("a:", 1<<20))}
	if n := len(p.Files()); n > 1<<16 {
		t.Errorf("%d files for a request of 2 MB", n)
	}
	p.Argv[0], p.Env = bytes.Repeat([]byte("x"), 300), p.Env[:0]
	if n := len(p.Files()); n != 1 {
		t.Errorf("%d files for a name that none can have", n)
	}
}

// TestPlainScript: a script without #! is read by the shell, with its path and its arguments.
func TestPlainScript(t *testing.T) {
	dir := t.TempDir()
	tool := filepath.Join(dir, "tool")
	if err := os.WriteFile(tool, []byte(`[ "$0" = "$SELF" ] && [ "$*" = "a b" ] && exit 7`), 0o755); err != nil {
		t.Fatal(err)
	}
	p := jobapi.Program{Argv: [][]byte{[]byte("tool"), []byte("a"), []byte("b")}, Env: [][]byte{[]byte("PATH=/nowhere:" + dir), []byte("SELF=" + tool)}, Cwd: []byte("/")}
	if code, _ := run(t, p); code != 7 {
		t.Errorf("code %d", code)
	}
}

// TestGoneIsNobodys: the directory of a program whose own was removed has no name any more
// when it becomes the user's.
func TestGoneIsNobodys(t *testing.T) {
	testenv.Root(t, "the directory is given to a user")
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // and never unlocked: it has a working directory and a /tmp of its own
		if err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""), unix.Mount("tmpfs", "/tmp", "tmpfs", 0, "")); err != nil {
			t.Error(err)
			return
		}
		watch, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			t.Error(err)
			return
		}
		defer unix.Close(watch)
		if _, err := unix.InotifyAddWatch(watch, "/tmp", unix.IN_CREATE|unix.IN_ATTRIB|unix.IN_DELETE); err != nil {
			t.Error(err)
			return
		}
		test := []byte("[ $(stat -c %u .) = 1234 ] && ! ls -d /tmp/* 2>/dev/null")
		pid, _, failed := start(&Spec{UID: 1234, GID: 1234, Program: jobapi.Program{Argv: [][]byte{[]byte("sh"), []byte("-c"), test}, CwdGone: true}}, shares(), nil)
		if failed != nil {
			t.Errorf("%+v", failed)
			return
		}
		var ws syscall.WaitStatus
		if _, err := syscall.Wait4(pid, &ws, 0, nil); err != nil || ws.ExitStatus() != 0 {
			t.Errorf("%v, code %d: it is not the user's, or still there", err, ws.ExitStatus())
		}
		var b [4096]byte
		n, err := unix.Read(watch, b[:])
		if err != nil {
			t.Error(err)
			return
		}
		var seen []uint32
		for at := 0; at < n; at += unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(b[at+12:])) {
			seen = append(seen, binary.NativeEndian.Uint32(b[at+4:])&^unix.IN_ISDIR)
		}
		if len(seen) < 2 || seen[0] != unix.IN_CREATE || seen[1] != unix.IN_DELETE {
			t.Errorf("%#x in /tmp: it was changed between its making and its removal", seen)
		}
	}()
	<-done
}
