package sockets

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
)

// Each direction of a tunnel is a sequence of chunks, each after its length, and then markEOF and markClosed.
const (
	// headerSize is the size of a length or mark in bytes.
	headerSize = 2
	// maxChunk bounds a chunk in bytes, so that it fits one TLS record with its header.
	maxChunk = 16<<10 - headerSize

	markEOF    = 0x0000 // the program will write no more
	markClosed = 0xffff // nor will it read, so the receiver closes the tunnel
)

var errDescriptors = errs.E(errs.NotSupported, "", "", "a program passed file descriptors, which cannot cross nodes")

// relay copies between a program and a tunnel until both directions have ended, and closes the two. It writes to the
// program as peer. The error says why a connection did not end in order.
func relay(ctx context.Context, program *net.UnixConn, tunnel net.Conn, peer idmap.IDs) error {
	closeBoth := func() { program.Close(); tunnel.Close() }
	defer context.AfterFunc(ctx, closeBoth)()
	closing, sent := make(chan struct{}), make(chan error, 1)
	go func() {
		err := send(tunnel, program)
		program.CloseRead() // further writes fail
		close(closing)
		// Closing the tunnel here could reset it, and lose the data in transit.
		tunnel.Write(binary.BigEndian.AppendUint16(nil, markClosed))
		sent <- err
	}()
	err := receive(tunnel, program, peer)
	select {
	case <-closing:
		if errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) { // the other node has closed the tunnel, as asked
			err = nil
		}
	default:
	}
	closeBoth()
	return cmp.Or(<-sent, err)
}

// send copies the program's data, and returns when the program has closed or the tunnel has failed.
func send(tunnel io.Writer, program *net.UnixConn) error {
	buf := make([]byte, headerSize+maxChunk)
	read := readerOf(program)
	for {
		n, err := read(buf[headerSize:])
		if err == errDescriptors {
			return err
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil
		}
		binary.BigEndian.PutUint16(buf, uint16(n))
		if _, err := tunnel.Write(buf[:headerSize+n]); err != nil {
			return nil // receive reports it
		}
		if n == markEOF {
			awaitHangup(program)
			return nil
		}
	}
}

// readerOf returns a function that reads c up to the first message with descriptors, and then fails with errDescriptors.
func readerOf(c *net.UnixConn) func([]byte) (int, error) {
	raw, err := c.SyscallConn()
	if err != nil || refusesDescriptors(raw) {
		return c.Read
	}
	return func(b []byte) (n int, err error) {
		closed := raw.Read(func(fd uintptr) bool {
			n, err = readBeforeDescriptors(int(fd), b)
			return err != unix.EAGAIN
		})
		return n, cmp.Or(closed, err)
	}
}

func refusesDescriptors(raw syscall.RawConn) (yes bool) {
	raw.Control(func(fd uintptr) {
		passes, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSRIGHTS)
		yes = err == nil && passes == 0
	})
	return yes
}

// readBeforeDescriptors reads from a non-blocking socket. The kernel joins a message with descriptors to the data before
// it, and does not say where the message begins. So while one is queued, only a single byte is safe to read.
func readBeforeDescriptors(fd int, b []byte) (int, error) {
	n, _, flags, _, err := unix.Recvmsg(fd, b, nil, unix.MSG_PEEK)
	if err != nil || n == 0 {
		return 0, err
	}
	if flags&unix.MSG_CTRUNC != 0 {
		n = 1
	}
	n, _, flags, _, err = unix.Recvmsg(fd, b[:n], nil, 0)
	if flags&unix.MSG_CTRUNC != 0 { // the kernel has dropped them, and the message would be misread without them
		return 0, errDescriptors
	}
	return max(n, 0), err
}

// awaitHangup waits until both directions of c are shut down, or c is closed.
func awaitHangup(c *net.UnixConn) {
	if raw, err := c.SyscallConn(); err == nil {
		raw.Read(hungUp)
	}
}

func hungUp(fd uintptr) bool {
	for fds := []unix.PollFd{{Fd: int32(fd)}}; ; {
		if _, err := unix.Poll(fds, 0); err != unix.EINTR {
			return err != nil || fds[0].Revents != 0
		}
	}
}

// abandoned reports whether the program has closed c and left nothing to deliver.
func abandoned(c *net.UnixConn) (yes bool) {
	if raw, err := c.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			if hungUp(fd) { // first, because no data can follow it
				unread, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
				yes = err == nil && unread == 0
			}
		})
	}
	return yes
}

// receive copies the tunnel's data to the program, until markClosed.
func receive(tunnel io.Reader, program *net.UnixConn, peer idmap.IDs) error {
	// A program that has set SO_PASSCRED would otherwise see root.
	credentials := unix.UnixCredentials(&unix.Ucred{Pid: int32(os.Getpid()), Uid: peer.UID, Gid: peer.GID})
	buf := make([]byte, maxChunk)
	for {
		chunk, closed, err := readChunk(tunnel, buf)
		if closed || err != nil {
			return errs.Wrap(err, "receive from the other node", "")
		}
		if len(chunk) == 0 {
			program.CloseWrite()
		}
		for len(chunk) > 0 {
			n, _, err := program.WriteMsgUnix(chunk, credentials, nil)
			if err != nil { // it reads no more, so send must finish and tell the other node
				program.CloseRead()
				program.CloseWrite()
				break
			}
			chunk = chunk[n:]
		}
	}
}

// readChunk reads the next chunk into buf, which has maxChunk bytes. It returns an empty one for markEOF.
func readChunk(r io.Reader, buf []byte) (chunk []byte, closed bool, err error) {
	if _, err := io.ReadFull(r, buf[:headerSize]); err != nil {
		return nil, false, err
	}
	n := binary.BigEndian.Uint16(buf)
	if n == markClosed {
		return nil, true, nil
	} else if n > maxChunk {
		return nil, false, errs.E(errs.Corrupt, "", "", "a chunk of %d bytes, limit %d", n, maxChunk)
	}
	_, err = io.ReadFull(r, buf[:n])
	return buf[:n], false, err
}
