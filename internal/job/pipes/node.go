package pipes

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// The kernel does not tell a pipe's writer that it is empty, or that a reader waits, so the node's side looks.
const (
	// firstLook and lastLook bound the pause between two looks whether the program has read its input.
	firstLook, lastLook = 100 * time.Microsecond, 50 * time.Millisecond
	// tokenOffer is how long a token lies ready for the program before it returns to the job server.
	tokenOffer = 10 * time.Millisecond
	// tokenPause bounds the pause between two offers that the program has not used.
	tokenPause = 200 * time.Millisecond
)

// End is the node's side of a pipe.
type End struct {
	kind uint8
	r, w *os.File
}

// NewEnd returns a new pipe that belongs to a user, who may thus open it again as /dev/fd/N.
func NewEnd(kind uint8, uid, gid uint32) (*End, error) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("pipe2", err)
	}
	switch kind { // only this side's end gets deadlines; the program's must block
	case jobapi.PipeIn:
		unix.SetNonblock(p[1], true)
	case jobapi.PipeOut:
		unix.SetNonblock(p[0], true)
	}
	e := &End{kind, os.NewFile(uintptr(p[0]), "pipe"), os.NewFile(uintptr(p[1]), "pipe")}
	if err := e.r.Chown(int(uid), int(gid)); err != nil {
		e.Close()
		return nil, err
	}
	return e, nil
}

// Theirs returns the program's ends, in the order of jobapi.Forwarded.Descriptors.
func (e *End) Theirs() []*os.File {
	switch e.kind {
	case jobapi.PipeIn:
		return []*os.File{e.r}
	case jobapi.PipeOut:
		return []*os.File{e.w}
	}
	return []*os.File{e.r, e.w}
}

// Started says that the program has its ends. This side keeps that of an input, in order to count what stays unread.
func (e *End) Started() {
	if e.kind == jobapi.PipeOut {
		e.w.Close()
	}
}

// Close closes the pipe. The program then sees the end of its input, or a broken pipe.
func (e *End) Close() {
	e.r.Close()
	e.w.Close()
}

// Serve speaks with the caller's side until the pipe is finished. ended is closed when the job's processes are gone. After an
// error, the job must be killed before Close, which would let it take part of its input for all.
func (e *End) Serve(conn io.ReadWriter, ended <-chan struct{}) error {
	switch e.kind {
	case jobapi.PipeIn:
		return e.feed(conn, ended)
	case jobapi.PipeOut:
		e.drain(conn)
	default:
		e.offerTokens(conn, ended)
	}
	return nil
}

// drain sends the program's output. If conn fails, the caller's side knows whether its reader has gone or data was lost.
func (e *End) drain(conn io.Writer) {
	for buf := make([]byte, maxChunk); ; {
		n, err := e.r.Read(buf)
		if err != nil && err != io.EOF || writeChunk(conn, buf[:n]) != nil || n == 0 {
			return
		}
	}
}

// feed gives the program its input, a chunk at a time.
func (e *End) feed(conn io.ReadWriter, ended <-chan struct{}) error {
	type chunk struct {
		data []byte
		err  error
	}
	for buf := make([]byte, maxChunk); ; {
		next := make(chan chunk, 1)
		go func() { // ends with conn at the latest
			data, err := readChunk(conn, buf)
			next <- chunk{data, err}
		}()
		var c chunk
		select {
		case c = <-next:
		case <-ended:
		}
		if c.err != nil {
			return c.err
		}
		if len(c.data) == 0 {
			e.w.Close()
			return writeNumber(conn, done)
		}
		read := e.offer(c.data, ended)
		if err := writeNumber(conn, read); err != nil || read < len(c.data) {
			return err
		}
	}
}

// offer waits until the program has read data or has ended, and returns how much it has read.
func (e *End) offer(data []byte, ended <-chan struct{}) (read int) {
	written, last := 0, false
	for pauses := backoff.New(firstLook, lastLook); ; {
		if written < len(data) { // the kernel gives small pipes to a user who has many
			e.w.SetWriteDeadline(time.Now().Add(lastLook))
			n, _ := e.w.Write(data[written:])
			written += n
		}
		left, _ := unix.IoctlGetInt(int(e.r.Fd()), unix.TIOCINQ)
		if read = max(written-left, 0); read == len(data) || last {
			return read
		}
		select {
		case <-time.After(pauses.Next()):
		case <-ended:
			last = true
		}
	}
}

// offerTokens puts one idle token at a time into the program's job server, and returns those that lie there unused.
func (e *End) offerTokens(conn io.ReadWriter, ended <-chan struct{}) {
	fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(int(e.r.Fd())), unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	sleep := func(d time.Duration) bool {
		select {
		case <-time.After(d):
			return true
		case <-ended:
			return false
		}
	}
	buf, pauses := make([]byte, 256), backoff.New(tokenOffer, tokenPause)
	for borrowed := 0; ; {
		_, err := conn.Write([]byte{borrow})
		if _, failed := io.ReadFull(conn, buf[:1]); errors.Join(err, failed) != nil {
			return
		}
		got := buf[0] == 1
		if got {
			borrowed++
			unix.Write(fd, []byte{'+'}) // only a program that has filled the pipe loses it, until its end
			if !sleep(tokenOffer) {
				return
			}
		}
		// A program may put the token of its own slot there for a while. That one stays, because none may be idle later.
		unused, _ := unix.Read(fd, buf[:min(borrowed, len(buf))])
		if unused > 0 {
			borrowed -= unused
			conn.Write(bytes.Repeat([]byte{giveBack}, unused)) // the next request notices a failure
		}
		if got && unused <= 0 {
			pauses.Reset()
		} else if !sleep(pauses.Next()) {
			return
		}
	}
}
