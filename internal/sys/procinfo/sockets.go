package procinfo

import (
	"fmt"
	"os"
	"strings"
)

// SocketsBelow reports whether a descendant of a process has a socket open.
func SocketsBelow(pid int) bool {
	for next := Children(pid); len(next) > 0; next = append(next[1:], Children(next[0])...) {
		fds, _ := numbered(fmt.Sprintf("/proc/%d/fd", next[0]))
		for _, fd := range fds {
			if to, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", next[0], fd)); strings.HasPrefix(to, "socket:") {
				return true
			}
		}
	}
	return false
}
