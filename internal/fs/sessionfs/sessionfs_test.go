package sessionfs

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestSemantics(t *testing.T) {
	testenv.Program(t, "python3")
	script, err := filepath.Abs("testdata/semantics.py")
	if err == nil {
		_, err = os.Stat(script) // tells go test that its cached result depends on the file
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, passthrough := range []bool{true, false} {
		t.Run(fmt.Sprint("passthrough=", passthrough), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, passthrough)
			w.run("python3", script)
			w.sh("rm -r a/*; ls b")
			for _, n := range []*node{w.a, w.b} {
				testenv.Await(t, "the release of all views", func() bool {
					n.mu.Lock()
					defer n.mu.Unlock()
					return len(n.drafts)+len(n.redirects) == 0 && !slices.ContainsFunc(slices.Collect(maps.Values(n.views)), func(v *view) bool { return v.users > 0 })
				})
				if l := slices.DeleteFunc(n.lost.List(), func(r lostfound.Rest) bool { return r.Discarded() }); len(l) > 0 { // writers race here
					t.Errorf("set aside: %+v", l)
				}
			}
		})
	}
}

func TestPassthroughBypassesTheDaemon(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	var fs unix.Statfs_t
	symbols, _ := os.ReadFile("/proc/kallsyms")
	if w.ok(unix.Statfs(w.dir, &fs)); fs.Type == unix.OVERLAYFS_SUPER_MAGIC || !bytes.Contains(symbols, []byte("fuse_backing_open")) {
		testenv.Missing(t, "needs FUSE passthrough: Linux 6.9, and a temporary directory that is not on an overlay")
	}
	w.sh("seq 100000 >want; cp want a/f; cmp want b/f")
	if n := w.b.reads.Load(); n != 0 {
		t.Errorf("the daemon served %d reads", n)
	}
}

func TestTransfers(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	for _, step := range []struct {
		script     string
		puts, gets int64
	}{
		{"head -c 3M /dev/urandom >want; cp want a/tmp; mv a/tmp a/f; cmp want a/f", 3, 0},
		{"cmp want b/f", 0, 3},
		{"chmod 600 a/f; touch a/f; ln a/f a/g; cmp want b/g", 0, 0},
		{"printf damage | dd of=$(echo b.cache/*.data) conv=notrunc status=none; cmp want b/f", 0, 3},
		{"echo x | tee -a want >>a/f; chmod 644 a/f; cmp want a/f", 1, 0},
		{"head -c 9M /dev/urandom >want; cp want a/large; cmp want b/large", 9, 9},
		{"until [ $(du -sm b.cache | cut -f1) -le 8 ]; do sleep .01; done; cmp want b/large", 0, 9},
		{"truncate -s 10G a/sparse; echo end >>a/sparse; test $(tail -c 4 b/sparse) = end", 1, 1},
		{"exec 3>a/scratch; rm a/scratch; cat want >&3", 0, 0},
	} {
		w.sh(step.script)
		if puts, gets := w.blocks.puts.Swap(0), w.blocks.gets.Swap(0); puts != step.puts || gets != step.gets {
			t.Errorf("%s: %d blocks stored and %d fetched, want %d and %d", step.script, puts, gets, step.puts, step.gets)
		}
	}
}

func TestFailedCloseKeepsBothVersions(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh(`echo old >a/f; seq 300000 >want; touch full
		if cp want a/f 2>err; then exit 1; fi; grep -q 'close.*No space' err
		test "$(cat a/f b/f | xargs)" = "old old"`)
	testenv.Await(t, "the release", func() bool { return len(w.a.lost.List()) > 0 })
	var kept []byte
	rests := w.a.lost.List()
	if len(rests) != 1 {
		t.Fatalf("set aside: %+v", rests)
	}
	w.ok(w.a.lost.Read(rests[0].ID, lostfound.Visitor{
		File:  func(f lostfound.File) error { kept = append(kept, f.Path+":"...); return nil },
		Piece: func(e meta.Extent, _ bool) error { kept = append(kept, e.Data...); return nil },
	}))
	if want, _ := os.ReadFile(filepath.Join(w.dir, "want")); string(kept) != "f:"+string(want) {
		t.Errorf("kept %d bytes: %.20q", len(kept), kept)
	}
	w.sh(`{ cat want; } >a/tmp; if mv a/tmp a/f; then exit 1; fi; test $(cat b/f) = old`)
	w.sh(`rm full; cp want a/f; mv a/f a/g; cmp want b/g`)
}

func TestFailedWriteKeepsTheOldVersion(t *testing.T) {
	t.Parallel()
	newWorld(t, true).sh(`echo old >a/f; touch quota
		if head -c 2M /dev/urandom | dd of=a/f bs=64k; then exit 1; fi
		test "$(cat a/f b/f | xargs)" = "old old"`)
}

// Gateways write below the layer.
func TestWriteThroughTheClient(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh("echo old >a/f; cat a/f b/f >/dev/null")
	c, ctx := w.a.cfg.Client, t.Context()
	e, err := c.Lookup(ctx, inProcess, ids.RootInode, "f")
	w.ok(err)
	c.Forget(e.Attr.Ino, 1)
	_, err = c.Write(ctx, inProcess, e.Attr.Ino, 0, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	c.Replied(vfs.OpWrite, e.Attr.Ino)
	w.sh(`test "$(cat a/f b/f | xargs)" = "new new"`)
}

// The kernel releases a file some time after its close. Here a child delays that.
func TestRenameFailsBetweenFailedCloseAndRelease(t *testing.T) {
	t.Parallel()
	newWorld(t, true).sh(`echo good >a/f; echo stale >a/tmp; touch full; mkfifo hold
		exec 3>a/tmp; cat hold >/dev/null 2>&1 & exec 4>hold; seq 300000 >&3; exec 3>&-
		mv a/tmp a/f || :; exec 4>&-; wait; test $(cat b/f) = good`)
}

// With passthrough, the kernel releases a mapped file when its descriptor is closed.
func TestMappedFileCountsAsOpen(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh("echo old >a/f")
	fd, err := unix.Open(filepath.Join(w.dir, "b/f"), unix.O_PATH|unix.O_CLOEXEC, 0) // holds the inode, as a mapping does
	w.ok(err)
	defer unix.Close(fd)
	w.sh("cat b/f")
	e, err := w.b.cfg.Client.Lookup(t.Context(), inProcess, ids.RootInode, "f")
	w.ok(err)
	testenv.Await(t, "the release", func() bool {
		w.b.mu.Lock()
		defer w.b.mu.Unlock()
		return w.b.files[e.Attr.Ino].current.users == 0
	})
	if !w.b.IsOpen(e.Attr.Ino) {
		t.Error("a job could move with a mapping of this version")
	}
}

// A program with a periodic timer could otherwise never open a large file.
func TestOnlyFatalSignalsEndAFetch(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.patience = time.Millisecond
	w.node(4, "c", true)
	for signal, takes := range map[unix.Signal]time.Duration{unix.SIGUSR1: 300 * time.Millisecond, unix.SIGKILL: 10 * time.Second} {
		w.blocks.beforeGet.Store(new(func(ctx context.Context) {
			var pid int
			text, _ := os.ReadFile(filepath.Join(w.dir, "pid"))
			if _, err := fmt.Sscan(string(text), &pid); err != nil || unix.Kill(pid, signal) != nil {
				t.Errorf("cannot signal process %q", text)
			}
			if ended := !clock.Sleep(ctx, takes); ended != (signal == unix.SIGKILL) {
				t.Errorf("%v: the fetch ended: %v", signal, ended)
			}
		}))
		w.sh(`head -c 1M /dev/urandom >a/f; sh -c 'trap : USR1; echo $$ >pid; exec 3<c/f' 2>/dev/null || :`)
		if w.blocks.beforeGet.Load() != nil {
			t.Error("nothing was fetched")
		}
	}
}

func TestFailureIsReportedToItsJobOnly(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	job := func(script string) (sandbox int) {
		w.run("unshare", "-pf", "sh", "-ec", "read pid _ </proc/self/stat; echo $pid >pid; "+script+"; :")
		text, _ := os.ReadFile(filepath.Join(w.dir, "pid"))
		_, err := fmt.Sscan(string(text), &sandbox)
		w.ok(err)
		return sandbox
	}
	began, innocent := clock.Now(), job("echo x >a/good; touch full")
	for _, script := range []string{"printf %99999s x >a/f", "unshare -pf sh -c 'printf %99999s x >a/nested'"} {
		guilty := job(script)
		if err := w.a.Published(t.Context(), guilty, began, true); !errs.Has(err, errs.NoSpace) {
			t.Errorf("%s: %v", script, err)
		}
		w.ok(w.a.Published(t.Context(), guilty, clock.Now(), true)) // the sandbox's next job
	}
	w.ok(w.a.Published(t.Context(), innocent, began, true))
}

func TestCopyTooLargeForLostChangesIsKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	testenv.Program(t, "python3")
	w.run("python3", "-Sc", `import os
open("full", "w")
f = os.open("a/f", os.O_CREAT | os.O_WRONLY)
for mib in range(1100): os.pwrite(f, b"x", mib << 20)`)
	testenv.Await(t, "the copy is set aside", func() bool { return w.a.lost.Summary().Plain == 1 })
	w.sh("until [ -z \"$(ls a.cache)\" ]; do sleep .01; done; test $(tail -c1 a.lost/unpublished-*-f) = x")
}

// Each of these bytes takes a block.
func TestOpenFilesKeepTheDisksReserve(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	testenv.Program(t, "python3")
	w.sh("mkdir a.cache; mount -t tmpfs -o size=196M none a.cache")
	defer w.sh("umount -l a.cache")
	w.run("python3", "-Sc", `import errno, os
f = os.open("a", os.O_TMPFILE | os.O_WRONLY)
os.write(f, b"x" * (1 << 20))
try:
    for i in range(2000): os.pwrite(f, b"x", i << 20)
except OSError as e:
    assert e.errno == errno.ENOSPC
disk = os.statvfs("a.cache")
assert disk.f_bavail * disk.f_bsize > 191 << 20, disk`)
}
