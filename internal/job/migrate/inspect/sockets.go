package inspect

import (
	"fmt"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

// sockets are those of a job. A connection goes along only if both its ends do.
type sockets struct {
	ends      []end
	paths     [][]byte
	listeners []listener
	multipath bool
	reset     []uint64
	still     bool

	ownAddress bool // see Job
	external   [][2]int
	layer      tmpfiles.Layer
	keeps      func(path string) bool // see Survey.keeps
}

// end is a socket of IP that has a peer.
type end struct {
	self, peer netip.AddrPort
	who        string
}

// States of a TCP socket.
const (
	tcpEstablished = 1  // no side has closed it
	tcpListen      = 10 // it accepts connections
)

func address(a unix.Sockaddr) netip.AddrPort {
	switch a := a.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port))
	}
	return netip.AddrPort{}
}

// add looks at a descriptor. pids is the job's namespace of them.
func (ss *sockets) add(p *process, fd int, pids string) error {
	pidfd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(pidfd)
	sock, err := unix.PidfdGetfd(pidfd, fd, 0)
	if err != nil {
		return os.ErrNotExist // it was just closed
	}
	defer unix.Close(sock)
	who := fmt.Sprintf("(pid %d, fd %d)", p.inner, fd)
	name, _ := unix.Getsockname(sock)
	peer, _ := unix.Getpeername(sock)
	if name, is := name.(*unix.SockaddrUnix); is {
		if peerClosed(sock) { // CRIU restores it so
			peer = nil
		}
		if unixName(peer, nil) == sssdSocket {
			return ss.sssd(sock, who)
		}
		if peer != nil && strings.HasPrefix(name.Name, socket.ResettablePrefix) { // package message connects again
			return ss.noteReset(sock)
		}
		if cred, err := unix.GetsockoptUcred(sock, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil && peer != nil {
			if its, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", cred.Pid)); err == nil && its != pids {
				return cannot("it is connected to %s, a program outside the job %s", peer.(*unix.SockaddrUnix).Name, who)
			}
		}
		switch {
		case name.Name == "", strings.HasPrefix(name.Name, "@"):
		case ss.keeps(name.Name):
			return cannot("it listens on %s, and a socket in a local directory works only on its own node %s", name.Name, who)
		case ss.layer.CopiesSocket(name.Name) && !strings.Contains(name.Name, "/../"):
			ss.paths = append(ss.paths, []byte(name.Name))
		default:
			return cannot("it listens on %s, where others on this machine look for it %s", name.Name, who)
		}
		return nil
	}
	if proto, _ := unix.GetsockoptInt(sock, unix.SOL_SOCKET, unix.SO_PROTOCOL); proto == unix.IPPROTO_MPTCP {
		if peer != nil {
			return cannot("it has a Multipath TCP connection %s", who)
		}
		ss.multipath = true
	}
	self, other := address(name), address(peer)
	switch info, err := unix.GetsockoptTCPInfo(sock, unix.IPPROTO_TCP, unix.TCP_INFO); {
	case !self.IsValid(): // of another family: CRIU knows
	case ss.ownAddress && !other.Addr().IsLoopback() && other.Addr() != self.Addr():
		if err == nil {
			ss.external = append(ss.external, [2]int{p.pid, fd})
		}
	case !ss.ownAddress && other.IsValid() && !other.Addr().IsLoopback():
		return cannot("it is connected to %v %s", other, who)
	case !ss.ownAddress && !self.Addr().IsLoopback() && !self.Addr().IsUnspecified():
		return cannot("it uses the address %v, which belongs to this machine %s", self, who)
	case other.IsValid() && err == nil && info.State == tcpEstablished:
		ss.ends = append(ss.ends, end{self, other, who})
	case other.IsValid() && err == nil: // one side has closed it
		ss.ends = append(ss.ends, end{self: self, peer: other})
	case !ss.ownAddress && lasts(ss.still, func() bool { return unaccepted(sock) }):
		return cannot("it has not accepted a connection to port %d %s", self.Port(), who)
	case !other.IsValid() && self.Port() != 0:
		ss.listeners = append(ss.listeners, listener{self, p.pid, who})
	}
	return nil
}

// unaccepted reports whether connections wait at a TCP listener. CRIU cannot dump them.
func unaccepted(sock int) bool {
	info, err := unix.GetsockoptTCPInfo(sock, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.State == tcpListen && info.Unacked > 0 // a listener has the length of its queue there
}

func peerClosed(sock int) bool {
	fds := []unix.PollFd{{Fd: int32(sock)}}
	n, _ := unix.Poll(fds, 0)
	return n > 0 && fds[0].Revents&unix.POLLHUP != 0
}

// judge says whether each connection has both ends in the job.
func (ss *sockets) judge(s *Survey, still bool) error {
	s.Sockets, s.Multipath, s.external, s.Reset = ss.paths, ss.multipath, ss.external, ss.reset
	has := map[[2]netip.AddrPort]bool{}
	for _, e := range ss.ends {
		has[[2]netip.AddrPort{e.self, e.peer}] = true
	}
	hasOutsider := false
	for _, e := range ss.ends {
		if e.who == "" || has[[2]netip.AddrPort{e.peer, e.self}] {
			continue
		}
		// Of a job that runs and serves, the other end may have come since it was looked for.
		if hasOutsider = true; still || len(ss.listeners) == 0 && !ss.ownAddress {
			return cannot("it is connected to %v, which is not in the job %s", e.peer, e.who)
		}
	}
	if l := ss.publicListener(hasOutsider); l != nil {
		s.Tied = fmt.Sprintf("it listens on port %d %s; if it is waiting for clients outside the job, they would not find it after a move", l.at.Port(), l.who)
	}
	return nil
}

// EndRepair takes a dumped job's external connections out of TCP repair mode. CRIU does that only when it ends in
// order, and a job that continued after its death could not use them.
func (s *Survey) EndRepair() {
	for _, at := range s.external {
		sock, err := borrow(at[0], at[1])
		if err != nil { // the job has ended
			continue
		}
		if on, _ := unix.GetsockoptInt(sock, unix.IPPROTO_TCP, unix.TCP_REPAIR); on == unix.TCP_REPAIR_ON {
			_ = unix.SetsockoptInt(sock, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP) // CRIU tries too
		}
		unix.Close(sock)
	}
}
