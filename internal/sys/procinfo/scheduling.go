package procinfo

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// State returns the state letter of proc_pid_stat(5), or 0. Unlike StatOf, StatusOf never waits for an execve.
func (s Status) State() byte {
	if w := s.Words("State"); len(w) > 0 {
		return w[0][0]
	}
	return 0
}

// Runtime returns how long a thread has run, as of its last timer tick or context switch.
func Runtime(thread int) (d time.Duration, known bool) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", thread))
	_, err := fmt.Sscan(string(b), &d)
	return d, err == nil && d > 0
}

// blockedCall returns the system call in which a thread sleeps, and its first two arguments. The number is -1 outside a call.
// Like all files that need the right to trace, this one waits for an execve of the thread's process.
func blockedCall(thread int) (number int, args [2]uint64, sleeps bool) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", thread))
	_, err := fmt.Sscan(string(b), &number, &args[0], &args[1])
	return number, args, err == nil
}

// WriteCalls returns how many calls of the write family a thread has finished, which identifies the one that it is making.
// Asynchronous writes do not count. known is false if the thread has ended.
func WriteCalls(thread int) (finished uint64, known bool) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/io", thread))
	_, line, _ := bytes.Cut(b, []byte("syscw: "))
	number, _, _ := bytes.Cut(line, []byte("\n"))
	finished, err := strconv.ParseUint(string(number), 10, 64)
	return finished, err == nil
}

// SleepsOutsideWrite reports whether a thread sleeps in a call that writes no file, or is an idle worker of io_uring.
func SleepsOutsideWrite(thread int) bool {
	if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", thread)); bytes.HasPrefix(name, []byte("iou-wrk")) { // it makes no calls
		where, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", thread))
		return bytes.HasPrefix(where, []byte("io_wq"))
	}
	number, _, sleeps := blockedCall(thread)
	return sleeps && !slices.Contains(writeCalls, number)
}

var writeCalls = []int{unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PWRITE64, unix.SYS_PWRITEV, unix.SYS_PWRITEV2, unix.SYS_IO_SUBMIT}

// WaitsToTruncate reports whether a thread sleeps on a page that it may be about to cut off. If the kernel does not show
// the thread's stack, any sleep on a page counts.
func WaitsToTruncate(thread int) bool {
	if !WaitsForPage(thread) {
		return false
	}
	stack, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stack", thread))
	return len(stack) == 0 || bytes.Contains(stack, []byte("truncate"))
}

// FutexAddress returns the address of the futex for which a thread waits, unless that is private to its process.
func FutexAddress(thread int) (address uint64, waits bool) {
	number, args, sleeps := blockedCall(thread)
	// An interrupted wait with a timeout continues as restart_syscall, with the same arguments.
	return args[0], sleeps && (number == unix.SYS_FUTEX || number == unix.SYS_RESTART_SYSCALL) && args[1]&futexPrivate == 0
}

// futexPrivate is FUTEX_PRIVATE_FLAG.
const futexPrivate = 0x80

// WaitsForPage reports whether a thread sleeps on a page of the page cache.
func WaitsForPage(thread int) bool {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", thread))
	return bytes.HasPrefix(b, []byte("folio_wait_bit")) || bytes.HasPrefix(b, []byte("wait_on_page_bit"))
}
