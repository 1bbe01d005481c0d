package procinfo

import (
	"bytes"
	"fmt"
	"os"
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

// WriteCalls returns how many calls of the write family a thread has finished.
func WriteCalls(thread int) (n uint64, known bool) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/io", thread))
	_, line, _ := bytes.Cut(b, []byte("syscw:"))
	_, err := fmt.Sscan(string(line), &n)
	return n, err == nil
}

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
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", thread))
	var call int
	var op uint64
	_, err := fmt.Sscan(string(b), &call, &address, &op)
	// An interrupted wait with a timeout continues as restart_syscall, with the same arguments.
	return address, err == nil && (call == unix.SYS_FUTEX || call == unix.SYS_RESTART_SYSCALL) && op&futexPrivate == 0
}

// futexPrivate is FUTEX_PRIVATE_FLAG.
const futexPrivate = 0x80

// WaitsForPage reports whether a thread sleeps on a page of the page cache.
func WaitsForPage(thread int) bool {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", thread))
	return bytes.HasPrefix(b, []byte("folio_wait_bit")) || bytes.HasPrefix(b, []byte("wait_on_page_bit"))
}
