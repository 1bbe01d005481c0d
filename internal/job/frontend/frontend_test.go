package frontend

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// TestUmask asks for the surroundings from many goroutines, as a program does that starts
// many commands.
func TestUmask(t *testing.T) {
	defer unix.Umask(unix.Umask(0o27))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 500 {
				var p jobapi.Program
				if err := Surroundings(&p); err != nil || p.Umask != 0o27 {
					t.Errorf("%o, %v", p.Umask, err)
					return
				}
			}
		})
	}
	wg.Wait()
	if m := unix.Umask(0o27); m != 0o27 {
		t.Errorf("it is %o now", m)
	}
}

// TestUnmounted: who stands in a file system that is gone, as /unum is after unum down, is
// told so, and how to get back.
func TestUnmounted(t *testing.T) {
	const inside = "UNUM_TEST_UNMOUNTED"
	if os.Getenv(inside) != "" {
		fail(Surroundings(&jobapi.Program{}))
		return
	}
	testenv.Root(t, "it mounts")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command("unshare", "-m", "sh", "-c", `mount -t tmpfs test "$1" && cd "$1" && umount -l "$1" && exec "$2" -test.run '^TestUnmounted$'`, "sh", t.TempDir(), self)
	c.Env = append(os.Environ(), inside+"=1")
	out, err := c.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "its file system was unmounted") || !strings.Contains(string(out), "\ntry: cd ") {
		t.Errorf("%v: %s", err, out)
	}
}
