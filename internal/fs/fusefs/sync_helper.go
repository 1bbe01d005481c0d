package fusefs

import (
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/loop"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The helper is a process of its own because the last close of a loop device waits for the page's write. A killed process that
// also held the device's FUSE connection would wait for itself.

const (
	// SyncHelper is the helper's name. Whoever stops the serving process must leave the helper running, so that sync ends.
	SyncHelper = "unum-sync"
	// syncEnv makes a program the helper. Its value is the serving process.
	syncEnv = "UNUM_FUSE_SYNC"
	// syncMountPath is where the helper finds the private mount. Its abort file is at guardAbort.
	syncMountPath = "/proc/self/fd/4"
)

// keepPageDirty is the helper's work. It returns when the serving process has closed the pipe, has been killed or is stopped.
func keepPageDirty(server int) error {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE) // meant for the serving process
	// Linux 6.12 and earlier give the device the file's cached size, which is zero until the first stat.
	if _, err := os.Stat(syncMountPath); err != nil {
		return err
	}
	dev, err := loop.Attach(syncMountPath)
	if err != nil {
		return fmt.Errorf("cannot attach a loop device: %w", err)
	}
	defer dev.Close()
	page := make([]byte, syncPage)
	for {
		if _, err := dev.WriteAt(page, 0); err != nil {
			return err
		}
		if _, err := os.Stdout.Write(page[:1]); err != nil {
			return err
		}
		if !awaitRequest(server) {
			// Some kernels drop the page before they refuse the hole, which spares their log an I/O error after an abort.
			_ = unix.Fallocate(int(dev.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, syncPage)
			return nil
		}
	}
}

// awaitRequest waits for the next byte from the serving process. If that cannot answer any more, it aborts the private
// connection, because every sync on the machine would wait.
func awaitRequest(server int) (asked bool) {
	for halted := false; ; {
		n, _ := unix.Poll([]unix.PollFd{{Fd: 0, Events: unix.POLLIN}}, int(guardLook.Milliseconds()))
		if n > 0 {
			n, _ = unix.Read(0, make([]byte, 1))
			return n > 0
		}
		was := halted // a tracer stops a process for moments
		if halted = os.Getppid() != server || isHalted(server); halted && was {
			_, _ = unix.Write(guardAbort, []byte("1")) // the connection may be over already
			return false
		}
	}
}

// isHalted reports whether a process is stopped or killed. A thread that waits in the kernel shows neither.
func isHalted(pid int) bool {
	halted := func(thread int) bool { return strings.IndexByte("TtZ", procinfo.StatusOf(thread).State()) >= 0 }
	return halted(pid) || procinfo.StatusOf(pid).State() == 'D' && (dying(uint32(pid)) || slices.ContainsFunc(procinfo.Threads(pid), halted))
}
