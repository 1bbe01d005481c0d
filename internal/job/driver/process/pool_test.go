package process

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

func openDriver(t *testing.T, exe string) *Driver {
	t.Helper()
	d, err := New(Config{Exe: exe, Dir: t.TempDir(), Log: slog.Default()})
	if err == nil {
		err = d.Open()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Close)
	return d
}

// TestSlowStartsDoNotStallTheDaemon holds shims before their exec, with a file lease on the binary.
func TestSlowStartsDoNotStallTheDaemon(t *testing.T) {
	testenv.Root(t, "shims have namespaces of their own")
	exe := filepath.Join(t.TempDir(), "shim")
	if err := os.WriteFile(exe, []byte("#!/bin/true\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	d := openDriver(t, exe)
	held, err := os.Open(exe)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if _, err := unix.FcntlInt(held.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		testenv.Missing(t, "needs file leases in the temporary directory: %v", err)
	}
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection waits even for a single start
	runtime.ReadMemStats(new(runtime.MemStats))      // waits for the last step of one that has just ended
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))

	const starts = 8
	results := make(chan error, starts)
	began := time.Now()
	var wg sync.WaitGroup
	defer wg.Wait()
	release := func() { unix.FcntlInt(held.Fd(), unix.F_SETLEASE, unix.F_UNLCK) }
	defer release()
	for range starts {
		wg.Go(func() {
			box, err := d.spawn(0)
			if results <- err; err == nil {
				box.discard()
			}
		})
	}
	// The lease changes when an exec waits for it. The last step before the fork opens the PID file,
	// which the driver has open too.
	testenv.Await(t, "one start waits in exec, and the others are about to fork", func() bool {
		lease, err := unix.FcntlInt(held.Fd(), unix.F_GETLEASE, 0)
		if err != nil {
			t.Fatal(err)
		}
		return len(results) > 0 || lease != unix.F_WRLCK && timesOpen(t, d.pids.file) == 1+starts
	})
	if took := time.Since(began); took > 30*time.Second { // the kernel breaks the lease after 45 s
		t.Fatalf("no goroutine ran for %v", took)
	}
	if len(results) > 0 {
		t.Fatalf("a start returned although its exec was to be held: %v", <-results)
	}
	release()
	for range starts {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}

// timesOpen counts the descriptors of this process that refer to f's file.
func timesOpen(t *testing.T, f *os.File) (n int) {
	file, err := f.Stat()
	fds, globErr := filepath.Glob("/proc/self/fd/*")
	if err := errors.Join(err, globErr); err != nil {
		t.Fatal(err)
	}
	for _, fd := range fds {
		if other, err := os.Stat(fd); err == nil && os.SameFile(file, other) {
			n++
		}
	}
	return n
}

func TestLineage(t *testing.T) {
	top := t.TempDir()
	g := &cgroup{dirs: []string{filepath.Join(top, "job")}}
	err := errors.Join(os.Mkdir(g.dirs[0], 0o755), os.WriteFile(top+"/cgroup.procs", nil, 0o644), os.WriteFile(top+"/job/cgroup.procs", nil, 0o644))
	if got := g.lineage(); err != nil || !slices.Equal(got, []string{g.dirs[0], top}) {
		t.Errorf("%q, %v", got, err)
	}
}
