// Package peercred asks the kernel who is at the other end of a Unix socket.
package peercred

import (
	"errors"
	"net"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// Of returns the process and effective IDs of c's peer, as they were when it called connect or listen.
func Of(c *net.UnixConn) (pid int, user idmap.IDs, err error) {
	rc, err := c.SyscallConn()
	if err != nil {
		return 0, user, err
	}
	cerr := rc.Control(func(fd uintptr) {
		var u *unix.Ucred
		if u, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err != nil {
			return
		}
		pid, user.UID, user.GID = int(u.Pid), u.Uid, u.Gid
		user.Groups, err = peerGroups(fd)
	})
	return pid, user, errors.Join(cerr, err)
}

func peerGroups(fd uintptr) ([]uint32, error) {
	g := make([]uint32, 64)
	for {
		n := uint32(len(g) * 4)
		_, _, en := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&g[0])), uintptr(unsafe.Pointer(&n)), 0)
		switch en {
		case 0:
			return g[:n/4], nil
		case unix.ERANGE:
			g = make([]uint32, n/4+1)
		default:
			return nil, en
		}
	}
}
