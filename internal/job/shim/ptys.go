package shim

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// CRIU reads what is queued in a job's pseudo-terminals and writes it back through the line discipline. That
// doubles carriage returns, echoes input again, and drops half-typed lines. So the shim empties the queues
// before CRIU sees them, and refills them where the job continues.

// ptysFile is the name, beside the images, of the queues.
const ptysFile = "ptys"

// refillPiece is the size of a write, in bytes, with which Linux packs the most output into a pseudo-terminal.
const refillPiece = 1792

// refillWait is how long a write waits for the kernel to make room, in milliseconds.
const refillWait = 100

// queues is what was taken out of one pseudo-terminal.
type queues struct {
	Pty    jobapi.Pty `cbor:"1,keyasint"`
	Output []byte     `cbor:"2,keyasint,omitempty"`
	Typed  []byte     `cbor:"3,keyasint,omitempty"` // input that the line discipline has processed
	Raw    []byte     `cbor:"4,keyasint,omitempty"` // input behind that
}

// drainPtys empties the pseudo-terminals of a frozen job. It returns what it has taken, even after an error.
func drainPtys(ptys []jobapi.Pty, images *os.File) (all []queues, err error) {
	for _, p := range ptys {
		err := withMaster(p, func(e *ends, master int) error {
			poll := []unix.PollFd{{Fd: int32(master)}}
			if unix.Poll(poll, 0); !p.Slave && poll[0].Revents&unix.POLLHUP == 0 {
				return nil // nobody has opened the slave yet, and closing it would hang up the master
			}
			q := queues{Pty: p}
			for buf := make([]byte, copyBuf); ; {
				n, _ := unix.Read(master, buf)
				if n <= 0 {
					break
				}
				q.Output = append(q.Output, buf[:n]...)
			}
			err := e.untype()
			q.Typed, q.Raw = e.typed, e.first
			all = append(all, q)
			return err
		})
		if err != nil {
			return all, err
		}
	}
	return all, put(images, ptysFile, wire.MustMarshal(all))
}

// restorePtys refills the pseudo-terminals of a restored job that does not run yet.
func restorePtys(images *os.File) error {
	b, err := get(images, ptysFile)
	var all []queues
	if len(b) > 0 {
		err = wire.Unmarshal(b, &all)
	}
	return errors.Join(err, refillPtys(all))
}

func refillPtys(all []queues) (err error) {
	for _, q := range all {
		err = errors.Join(err, withMaster(q.Pty, func(e *ends, master int) error {
			if err := refillOutput(master, q.Output); err != nil {
				return err
			}
			e.typed = q.Typed
			e.unread()
			if len(writeSome(master, q.Raw)) > 0 {
				return unix.ENOSPC
			}
			return nil
		}))
	}
	return err
}

// refillOutput writes output that the line discipline has already processed. It opens the slave even if there is
// none: where the job has closed the slave, closing it again hangs up the master as before.
func refillOutput(master int, output []byte) error {
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK)
	if errno != 0 {
		return errno
	}
	slave := int(fd)
	was, err := unix.IoctlGetTermios(slave, unix.TCGETS)
	if err == nil {
		raw := *was
		raw.Oflag &^= unix.OPOST
		if err = unix.IoctlSetTermios(slave, unix.TCSETS, &raw); err == nil {
			output = writeSome(slave, output)
			err = unix.IoctlSetTermios(slave, unix.TCSETS, was)
		}
	}
	if err != nil || len(output) == 0 {
		return errors.Join(err, unix.Close(slave))
	}
	// The terminal is stopped or full. A blocked write keeps its place ahead of the job's later ones.
	if was.Oflag&unix.OPOST != 0 && was.Oflag&unix.ONLCR != 0 {
		output = bytes.ReplaceAll(output, []byte("\r\n"), []byte("\n"))
	}
	unix.SetNonblock(slave, false)
	go func() {
		f := os.NewFile(fd, "slave")
		f.Write(output)
		f.Close()
	}()
	return nil
}

// writeSome writes to a non-blocking terminal, and returns what does not fit.
func writeSome(fd int, b []byte) []byte {
	for waited := false; len(b) > 0; {
		if n, _ := unix.Write(fd, b[:min(len(b), refillPiece)]); n > 0 {
			b, waited = b[n:], false
		} else if waited {
			break
		} else {
			unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, refillWait)
			waited = true
		}
	}
	return b
}

// withMaster calls f with the job's own master, which meanwhile does not block and is not in packet mode.
func withMaster(p jobapi.Pty, f func(e *ends, master int) error) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("carry the contents of /dev/pts/%d: %w", p.Number, err)
		}
	}()
	pidfd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return err
	}
	defer unix.Close(pidfd)
	master, err := unix.PidfdGetfd(pidfd, p.FD, 0)
	if err != nil {
		return err
	}
	e := &ends{master: os.NewFile(uintptr(master), "master")}
	defer e.master.Close()
	if n, err := unix.IoctlGetUint32(master, unix.TIOCGPTN); err != nil || int(n) != p.Number {
		return unix.EBADF
	}
	flags, err := unix.FcntlInt(uintptr(master), unix.F_GETFL, 0)
	if err == nil {
		err = unix.SetNonblock(master, true)
	}
	if err != nil {
		return err
	}
	defer unix.FcntlInt(uintptr(master), unix.F_SETFL, flags)
	if packets, _ := unix.IoctlGetUint32(master, unix.TIOCGPKT); packets != 0 {
		unix.IoctlSetPointerInt(master, unix.TIOCPKT, 0)
		defer unix.IoctlSetPointerInt(master, unix.TIOCPKT, 1)
	}
	return f(e, master)
}
