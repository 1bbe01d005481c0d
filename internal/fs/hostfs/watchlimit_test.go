package hostfs

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// The watcher leaves half of the user's watches to other programs, and gives its own
// back when none are left. The test runs in a user namespace, whose limit it can lower.
func TestWatchLimit(t *testing.T) {
	if os.Getenv("UNUM_TEST_IN_NAMESPACE") == "" {
		testenv.Root(t, "for a user namespace")
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestWatchLimit$", "-test.v")
		cmd.Env = append(os.Environ(), "UNUM_TEST_IN_NAMESPACE=1")
		root := []syscall.SysProcIDMap{{Size: 1}}
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: root, GidMappings: root}
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	if err := os.WriteFile("/proc/sys/user/max_inotify_watches", []byte("20"), 0); err != nil {
		t.Fatal(err)
	}
	var paths []string
	for i := range 20 {
		paths = append(paths, filepath.Join(t.TempDir(), fmt.Sprint(i)))
		if err := os.WriteFile(paths[i], nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var log strings.Builder
	w := watcher{log: slog.New(slog.NewTextHandler(&log, nil))}
	defer w.close()
	// fill watches files until the epoch ends, and returns how many it had.
	fill := func() int {
		epoch := w.since(t.Context(), moment{}, 0, false).At.Epoch
		for i, path := range paths {
			fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			watch := w.add(epoch, fd, unix.S_IFREG)
			if unix.Close(fd); watch == 0 {
				if w.moment().Epoch == epoch {
					t.Errorf("the epoch continues with %d watches", i)
				}
				return i
			}
		}
		return len(paths)
	}
	if n := fill(); n != 10 || log.Len() > 0 {
		t.Errorf("it took %d of 20 watches, and logged %q", n, &log)
	}

	other, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(other)
	for _, path := range paths[:15] {
		// The ended epoch's watches go in the background.
		for err = unix.ENOSPC; err == unix.ENOSPC; {
			_, err = unix.InotifyAddWatch(other, path, unix.IN_MODIFY)
		}
	}
	if n := fill(); n > 5 || !strings.Contains(log.String(), "max_user_watches") {
		t.Errorf("it took %d of the last 5 watches, and logged %q", n, &log)
	}
}
