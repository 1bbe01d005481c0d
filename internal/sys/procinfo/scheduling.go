package procinfo

import (
	"bytes"
	"fmt"
	"os"
	"time"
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

// WaitsForPage reports whether a thread sleeps on a page of the page cache.
func WaitsForPage(thread int) bool {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", thread))
	return bytes.HasPrefix(b, []byte("folio_wait_bit")) || bytes.HasPrefix(b, []byte("wait_on_page_bit"))
}
