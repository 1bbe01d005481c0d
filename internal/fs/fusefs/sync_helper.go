package fusefs

import (
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/loop"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The helper is a process of its own, so that sync waits while the serving process is dead or stopped. It holds the device
// and the private connection until the next process has flushed, but not for long, because no signal ends that wait.

const (
	// SyncHelper is the helper's name. Whoever stops the serving process must leave the helper running, so that sync ends.
	// The other arguments are the mount's number and the serving process.
	SyncHelper = "unum-sync"
	// syncEnv makes a program the helper. Its value is the serving process, and the time in nanoseconds for which
	// the helper waits for an absent one.
	syncEnv = "UNUM_FUSE_SYNC"
	// SyncRelief is the signal that makes the helper answer sync itself, and end. Releases must agree on it.
	SyncRelief = syscall.SIGUSR1
	// lastWriteLimit is how long a relieved helper tries to close its device without an I/O error.
	lastWriteLimit = time.Second
)

// What the helper finds open. If the mount outlives its process, it also has guardAbort, by which the next process knows it.
const (
	helperMount = guardMemory + 1 + iota // the private mount
	helperFuse                           // its connection
	helperAbort                          // its abort file
)

// What the serving process asks of the helper, on standard input.
const (
	helperDirty = iota
	helperEnd
)

// keepPageDirty is the helper's work. It returns when the serving process asks for that, or the helper is relieved.
func keepPageDirty(server int, keep time.Duration) error {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE) // meant for the serving process
	relief, relieved := make(chan os.Signal, 1), make(chan struct{})
	signal.Notify(relief, SyncRelief)
	if err := holdConnection(relieved); err != nil {
		return fmt.Errorf("cannot give a thread its own descriptors: %w", err)
	}
	unix.Close(helperFuse)
	go func() {
		awaitRelief(server, keep, relief)
		close(relieved)
		time.Sleep(lastWriteLimit)                  // nobody answers a write that the serving process has read
		_, _ = unix.Write(helperAbort, []byte("1")) // the connection may be over already
	}()
	asked := make(chan byte)
	go func() {
		for b := make([]byte, 1); ; asked <- b[0] {
			if _, err := os.Stdin.Read(b); err != nil {
				return
			}
		}
	}()
	file := fmt.Sprint("/proc/self/fd/", helperMount)
	// Linux 6.12 and earlier give the device the file's cached size, which is zero until the first stat.
	if _, err := os.Stat(file); err != nil {
		return err
	}
	dev, err := loop.Attach(file)
	if err != nil {
		return fmt.Errorf("cannot attach a loop device: %w", err)
	}
	defer dev.Close()
	for page := make([]byte, syncPage); ; {
		if _, err := dev.WriteAt(page, 0); err != nil {
			return err
		}
		_, _ = os.Stdout.Write(page[:1]) // fails if the serving process has died
		select {
		case what := <-asked:
			if what == helperEnd {
				return nil
			}
		case <-relieved:
			return nil
		}
	}
}

// holdConnection moves the private connection to a thread with a descriptor table of its own, which serves it once the
// helper is relieved. The last close of a loop device waits for the page's write, so a killed helper that had both in one
// table could wait for itself.
func holdConnection(relieved <-chan struct{}) error {
	moved := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() { // /proc/self/fd must show the common table
			moved <- holdConnection(relieved)
			runtime.UnlockOSThread()
			return
		}
		err := unix.Unshare(unix.CLONE_FILES)
		if moved <- err; err == nil {
			<-relieved
			serveSyncFile(rawConnection(helperFuse), func() {})
		}
	}()
	return <-moved
}

// rawConnection is a non-blocking FUSE connection that Go's poller cannot know.
type rawConnection int

func (c rawConnection) Write(b []byte) (int, error) { return unix.Write(int(c), b) }

func (c rawConnection) Read(b []byte) (int, error) {
	for {
		if n, err := unix.Read(int(c), b); err != unix.EAGAIN && err != unix.EINTR {
			return n, err
		}
		readable(int(c), guardLook)
	}
}

// awaitRelief returns at the signal, or when the serving process has been unable to answer for too long.
func awaitRelief(server int, keep time.Duration, relief <-chan os.Signal) {
	look := time.NewTicker(guardLook)
	defer look.Stop()
	for present := clock.Now(); ; {
		select {
		case <-relief:
			return
		case <-look.C:
		}
		if !departed(server) && !isHalted(server) {
			present = clock.Now()
		} else if clock.Now().Sub(present) > max(keep, guardLook)+guardLook { // a tracer stops a process for moments
			return
		}
	}
}

// isHalted reports whether a process is stopped or killed. A thread that waits in the kernel shows neither.
func isHalted(pid int) bool {
	halted := func(thread int) bool { return strings.IndexByte("TtZ", procinfo.StatusOf(thread).State()) >= 0 }
	return halted(pid) || procinfo.StatusOf(pid).State() == 'D' && (dying(uint32(pid)) || slices.ContainsFunc(procinfo.Threads(pid), halted))
}
