package jobnet

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Enter calls f on a thread in the network's namespace, so that a process which f starts is born there.
func (n *Network) Enter(f func() error) error { return n.ns.Do(f) }

// Contains reports whether a process is in the namespace of a network that is still open. n may be nil.
func (n *Network) Contains(pid int) bool {
	if n == nil {
		return false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	var own, its unix.Stat_t
	return !n.closed && unix.Fstat(n.ns.FD(), &own) == nil && unix.Stat(fmt.Sprintf("/proc/%d/ns/net", pid), &its) == nil &&
		own.Dev == its.Dev && own.Ino == its.Ino
}
