package frontend

import (
	"bytes"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// terminal is the caller's, while a command has the use of it.
type terminal struct {
	fd       int
	keepOut  bool
	original unix.Termios

	mu    sync.Mutex
	raw   bool       // the command has it
	over  bool       // and will not have it again
	given *sync.Cond // for raw
}

func openTerminal(fd int, keepOut bool) (*terminal, error) {
	t, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, err
	}
	r := &terminal{fd: fd, keepOut: keepOut, original: *t}
	r.given = sync.NewCond(&r.mu)
	return r, nil
}

func (t *terminal) foreground() bool { return foreground(t.fd) }

// foreground reports whether our process group may use the terminal fd; anybody may who
// has another for his session, or none.
func foreground(fd int) bool {
	pg, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP)
	return err == unix.ENOTTY || err == nil && pg == unix.Getpgrp()
}

// typed is the caller's terminal as the input of a command that has none, since its output
// goes elsewhere. Whether the command wants any of it is not known here. So it is read
// only when that disturbs nobody: not in the background, where all of our process group
// would be stopped for it, and not once the terminal gives single keys or hides what is
// typed: then a pager reads it, or who asks for a password, at the other end of a pipe.
type typed struct {
	fd    int
	lines uint32 // what is set of ICANON and ECHO while lines are for the command
}

// newTyped returns the terminal fd as it is before the command is asked for: a caller that
// hides what is typed from the beginning means it for the command, unless another program
// reads what we print. That may have hidden it.
func newTyped(fd int) *typed {
	t := &typed{fd, unix.ICANON | unix.ECHO}
	if was, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && was.Lflag&t.lines == unix.ICANON && !piped(1) && !piped(2) {
		t.lines = unix.ICANON
	}
	return t
}

// piped reports whether fd leads to another program.
func piped(fd int) bool {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return err == nil && (st.Mode&unix.S_IFMT == unix.S_IFIFO || st.Mode&unix.S_IFMT == unix.S_IFSOCK)
}

func (t *typed) Read(p []byte) (int, error) {
	for {
		fds := []unix.PollFd{{Fd: int32(t.fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err == unix.EINTR {
			continue
		} else if err != nil {
			return 0, err
		}
		gone := fds[0].Revents&^unix.POLLIN != 0
		if gone || t.ours() {
			n, err := (&descriptor{fd: t.fd}).Read(p)
			if gone && err != nil { // nobody types there any more
				err = io.EOF
			}
			if err != unix.EIO {
				return n, err
			}
		}
		time.Sleep(lookAgain) // what is there is read by somebody else
	}
}

// ours reports whether the next line that is typed is for the command.
func (t *typed) ours() bool {
	now, err := unix.IoctlGetTermios(t.fd, unix.TCGETS)
	return err == nil && now.Lflag&t.lines == t.lines && foreground(t.fd)
}

// enter switches to raw mode if the caller's process group has the terminal.
func (t *terminal) enter() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.over || !t.foreground() {
		t.raw = false
		return false
	}
	r := t.original
	r.Iflag &^= unix.IGNBRK | unix.BRKINT | unix.PARMRK | unix.ISTRIP | unix.INLCR | unix.IGNCR | unix.ICRNL | unix.IXON
	r.Lflag &^= unix.ECHO | unix.ECHONL | unix.ICANON | unix.ISIG | unix.IEXTEN
	if !t.keepOut {
		r.Oflag &^= unix.OPOST
	}
	r.Cc[unix.VMIN], r.Cc[unix.VTIME] = 1, 0
	t.raw = unix.IoctlSetTermios(t.fd, unix.TCSETSW, &r) == nil
	t.given.Broadcast()
	return t.raw
}

// has reports whether the command has the terminal still: a shell takes it without a
// word.
func (t *terminal) has() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.raw = t.raw && t.foreground()
	return t.raw
}

// returns reports whether the terminal puts a return before each end of a line, as the
// command's own has done already.
func (t *terminal) returns() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	const both = unix.OPOST | unix.ONLCR
	return (t.keepOut || !t.raw) && t.original.Oflag&both == both
}

// Read reads what is typed while the command has the terminal. It never waits in read(2),
// which would take the first line that is typed for somebody else after leave.
func (t *terminal) Read(p []byte) (int, error) {
	for {
		t.mu.Lock()
		for !t.raw {
			t.given.Wait()
		}
		t.mu.Unlock()
		fds := []unix.PollFd{{Fd: int32(t.fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && err != unix.EINTR {
			return 0, err
		}
		if n, err := t.take(p, fds[0].Revents&^unix.POLLIN != 0); n > 0 || err != nil {
			return n, err
		}
	}
}

// take reads what is there, if the command has the terminal still. gone: nobody types
// there any more.
func (t *terminal) take(p []byte, gone bool) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.raw = t.raw && (gone || t.foreground())
	if held, err := unix.IoctlGetInt(t.fd, unix.TIOCINQ); !t.raw || !gone && err == nil && held == 0 {
		return 0, nil
	}
	return (&descriptor{fd: t.fd}).Read(p)
}

// close puts the settings back for good.
func (t *terminal) close() {
	t.mu.Lock()
	t.over = true
	t.mu.Unlock()
	t.leave()
}

// leave puts the settings back.
func (t *terminal) leave() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.raw {
		return
	}
	t.raw = false
	if t.foreground() { // in the background it is someone else's now
		unix.IoctlSetTermios(t.fd, unix.TCSETSW, &t.original)
	}
}

func (t *terminal) window() *jobapi.Window {
	w, err := unix.IoctlGetWinsize(t.fd, unix.TIOCGWINSZ)
	if err != nil {
		return nil
	}
	return &jobapi.Window{Rows: w.Row, Cols: w.Col, X: w.Xpixel, Y: w.Ypixel}
}

func (t *terminal) settings() *jobapi.Termios {
	o := &t.original
	return &jobapi.Termios{Iflag: o.Iflag, Oflag: o.Oflag, Cflag: o.Cflag, Lflag: o.Lflag, Cc: o.Cc[:], Ispeed: o.Ispeed, Ospeed: o.Ospeed}
}

// screen is the caller's terminal, or what stands for it, as the command's output. It
// counts what it was given.
type screen struct {
	term *terminal // nil: what stands for it

	mu   sync.Mutex
	n    uint64
	more *sync.Cond // for n
}

func newScreen(t *terminal) *screen {
	s := &screen{term: t}
	s.more = sync.NewCond(&s.mu)
	return s
}

func (s *screen) Write(p []byte) (int, error) {
	show := p
	if s.term != nil && s.term.returns() {
		show = bytes.ReplaceAll(p, []byte("\r\n"), []byte("\n"))
	}
	if _, err := (&descriptor{fd: 1}).Write(show); err != nil {
		return 0, err
	}
	s.add(uint64(len(p)))
	return len(p), nil
}

func (s *screen) add(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.n += n
	s.more.Broadcast()
}

// await returns when n bytes were written.
func (s *screen) await(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.n < n {
		s.more.Wait()
	}
}
