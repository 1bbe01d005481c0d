package criu

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/ptrace"
)

// AcceptMultipath makes a worker that waits at Frozen dump Multipath TCP listeners, which Go opens by default, as plain
// TCP listeners. CRIU refuses the protocol, but the kernel backs such a listener with a TCP socket that CRIU can find.
// So the worker is traced up to its next stage, and getsockopt answers it as for TCP. The job's sockets do not change.
func (w *Worker) AcceptMultipath() error {
	attached := make(chan error, 2) // the second value has no reader
	go func() {
		attached <- ptrace.Trace(w.pid, func(t *ptrace.Tracee) error {
			attached <- nil
			return presentAsTCP(t, ptrace.Memory(w.pid)) // after a failure CRIU refuses the socket
		})
	}()
	return <-attached
}

func presentAsTCP(t *ptrace.Tracee, mem ptrace.Memory) error {
	step := func() (ptrace.Regs, error) {
		if err := t.Step(); err != nil {
			return ptrace.Regs{}, err
		}
		return ptrace.GetRegs(t)
	}
	var multipath bool // the socket that the worker is examining
	var family int
	for socket := -1; ; { // to the daemon, on which the worker first receives
		entry, err := step()
		if err != nil {
			return err
		}
		call, args := *entry.Number(), entry.Args()
		if call == unix.SYS_WRITE && int(args[0]) == socket { // the worker must be free when its message arrives
			return nil
		}
		if call == unix.SYS_RECVFROM && socket < 0 {
			socket = int(args[0])
		}
		exit, err := step()
		if err != nil {
			return err
		}
		if call != unix.SYS_GETSOCKOPT {
			continue
		}
		level, name, result := int(int32(args[1])), int(int32(args[2])), *exit.Result()
		var value [4]byte
		switch generic := level == unix.SOL_SOCKET && result == 0; {
		case generic && name == unix.SO_DOMAIN: // the first question about each socket
			err = mem.Read(args[3], value[:])
			family, multipath = int(binary.NativeEndian.Uint32(value[:])), false
		case generic && name == unix.SO_PROTOCOL:
			if err = mem.Read(args[3], value[:]); binary.NativeEndian.Uint32(value[:]) == unix.IPPROTO_MPTCP {
				multipath, err = true, mem.Write(args[3], binary.NativeEndian.AppendUint32(nil, unix.IPPROTO_TCP))
			}
		case multipath && (result == ptrace.Errno(unix.EOPNOTSUPP) || result == ptrace.Errno(unix.ENOPROTOOPT)):
			if b, ok := tcpDefault(family, level, name); ok {
				*exit.Result() = 0
				err = errors.Join(mem.Write(args[3], b), ptrace.SetRegs(t, exit))
			}
		}
		if err != nil {
			return err
		}
	}
}

// tcpDefault returns the value that an integer option has on a new TCP socket.
func tcpDefault(family, level, name int) ([]byte, bool) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, false
	}
	defer unix.Close(fd)
	v, err := unix.GetsockoptInt(fd, level, name)
	return binary.NativeEndian.AppendUint32(nil, uint32(v)), err == nil
}
