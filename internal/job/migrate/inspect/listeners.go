package inspect

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
)

// A port that a client outside the job may use ties the job to its node. Nothing shows who will connect, so a port
// counts as the job's own only if nobody outside can be expected to know its number, and something shows that the job
// opened it for itself (decision 0160).

// listener is a socket that has a port and no peer.
type listener struct {
	at  netip.AddrPort
	pid int
	who string
}

// openMPIPorts are those of Open MPI's TCP transport. It takes the first free port from 1024 on, one or two for each rank.
var openMPIPorts = portRange{1024, 1535}

// openMPILibrary begins the name of a library that all of Open MPI's processes load, both ranks and launchers.
const openMPILibrary = "/libopen-pal"

// portRange is the range from which the kernel assigns a port to a program that asks for any.
type portRange struct{ first, last uint16 }

func ephemeralPorts() portRange {
	r := portRange{32768, 60999} // Linux's default
	if b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		fmt.Sscan(string(b), &r.first, &r.last)
	}
	return r
}

func (r portRange) has(port uint16) bool { return r.first <= port && port <= r.last }

// publicListener returns a listener that may be meant for clients outside the job, or nil. hasOutsider says that the
// job has a connection whose other end it does not hold.
func (ss *sockets) publicListener(hasOutsider bool) *listener {
	if len(ss.listeners) == 0 {
		return nil
	}
	ephemeral, private := ephemeralPorts(), map[netip.AddrPort]bool{}
	for _, l := range ss.listeners { // one holder's evidence is enough, because children inherit the descriptor
		switch port := l.at.Port(); {
		case hasOutsider, private[l.at]:
		case l.at.Addr().IsLoopback() && ephemeral.has(port) && ss.servesJob(l.pid):
			private[l.at] = true
		case ephemeral.has(port), openMPIPorts.has(port):
			private[l.at] = strings.Contains((&process{pid: l.pid}).read("maps"), openMPILibrary)
		}
	}
	if i := slices.IndexFunc(ss.listeners, func(l listener) bool { return !private[l.at] }); i >= 0 {
		return &ss.listeners[i]
	}
	return nil
}

// servesJob reports whether one of a process's listeners has accepted a connection that is still established.
func (ss *sockets) servesJob(pid int) bool {
	return slices.ContainsFunc(ss.listeners, func(l listener) bool {
		return l.pid == pid && slices.ContainsFunc(ss.ends, func(e end) bool { return e.who != "" && e.self.Port() == l.at.Port() })
	})
}
