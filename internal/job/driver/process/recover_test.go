package process

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/shim"
)

// noHandlesEnv makes TestRecover run in a process whose os.Process values have no pidfd.
const noHandlesEnv = "UNUM_TEST_NO_PROCESS_HANDLES"

// TestRecover adopts a process that stands in for a shim.
func TestRecover(t *testing.T) {
	if os.Getenv(noHandlesEnv) != "" {
		failPidfdProbe(t)
	}
	shim := exec.Command("sleep", "1000")
	if err := shim.Start(); err != nil {
		t.Fatal(err)
	}
	defer shim.Wait()
	defer shim.Process.Kill()
	d, dir, pid := openDriver(t, os.DevNull), t.TempDir(), shim.Process.Pid
	h := driver.Handle{PID: pid, Born: born(pid)}

	task, alive := d.Recover(1, dir, driver.Handle{PID: pid, Born: h.Born + 1})
	if alive || task.PID() != 0 {
		t.Fatal("another process with the shim's PID was adopted")
	}

	if task, alive = d.Recover(1, dir, h); !alive {
		t.Fatal("a live shim counts as dead")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := task.Wait(ctx, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the wait for a live shim: %v", err)
	}
	select {
	case <-task.Done():
		t.Fatal("a live shim is done")
	default:
	}

	task, _ = d.Recover(1, dir, h)
	task.Kill()
	ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := task.Wait(ctx, nil); err != nil {
		t.Fatalf("the wait for a killed shim: %v", err)
	}
	<-task.Done()
	if _, alive := d.Recover(1, dir, h); alive {
		t.Error("the shim has survived")
	}
}

// The lock renews a lease on a disk that refuses writes.
func TestRenewalWithoutLeaseFile(t *testing.T) {
	sleeper := exec.Command("sleep", "1000")
	if err := sleeper.Start(); err != nil {
		t.Fatal(err)
	}
	defer sleeper.Wait()
	defer sleeper.Process.Kill()
	d, dir, pid := openDriver(t, os.DevNull), t.TempDir(), sleeper.Process.Pid
	if err := os.Mkdir(filepath.Join(dir, shim.LeaseFile), 0o700); err != nil { // every write of the file now fails
		t.Fatal(err)
	}
	task, _ := d.Recover(1, dir, driver.Handle{PID: pid, Born: born(pid)})
	if err := task.Renew(clock.Now().Add(time.Minute)); err != nil {
		t.Error(err)
	}
}

// TestRecoverWithoutProcessHandles needs a process of its own, because package os probes for pidfds only once.
func TestRecoverWithoutProcessHandles(t *testing.T) {
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestRecover$")
	cmd.Env = append(os.Environ(), noHandlesEnv+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// failPidfdProbe has package os run its probe while no descriptor can be opened.
func failPidfdProbe(t *testing.T) {
	// The runtime cannot survive a failure to create its poller, so a pipe makes it do that first.
	r, w, err := os.Pipe()
	var limit unix.Rlimit
	if err := errors.Join(err, r.Close(), w.Close(), unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	os.FindProcess(os.Getpid())
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if p, err := os.FindProcess(os.Getpid()); err != nil || p.WithHandle(func(uintptr) {}) == nil {
		t.Fatalf("processes still have handles: %v", err)
	}
}
