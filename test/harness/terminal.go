package harness

import (
	"errors"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Terminal is the user's end of a terminal, with a shell on a node.
type Terminal struct {
	T   *testing.T
	C   *Cluster
	f   *os.File
	Run string // replaces the word RUN in commands

	mu       sync.Mutex
	shown    []byte
	news     chan struct{}
	Consumed int // how much of the output Expect has passed
}

// Prompt matches the shell's prompt, which shows the last exit code.
var Prompt = regexp.MustCompile(`<(\d+)>`)

// OpenTerminal opens a terminal on a node and waits for the prompt.
func (c *Cluster) OpenTerminal(t *testing.T, node, run string) *Terminal {
	t.Helper()
	f, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	s := &Terminal{T: t, C: c, f: f, Run: strings.ReplaceAll(run, "UNUM", c.Bin), news: make(chan struct{}, 1)}
	s.Resize(24, 80)
	var tty *os.File
	s.control(func(fd int) error {
		if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
			return err
		}
		peer, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
		if en != 0 {
			return en
		}
		tty = os.NewFile(peer, "tty")
		return nil
	})
	// Not the lab's own terminal, which would be a second one in between.
	cmd := exec.Command(c.Bin, "lab", "exec", "--name", c.Name, node, "--", "sh", "-c",
		"cd /unum/term && exec setsid --ctty --wait env TERM=vt100 PS1='<$?>' LC_ALL=C HISTFILE= bash --norc --noprofile --noediting -i <&0 >&0 2>&0")
	cmd.Stdin = tty
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	tty.Close()
	over := make(chan struct{})
	go func() {
		defer close(over)
		for b := make([]byte, 64<<10); ; {
			n, err := f.Read(b)
			s.mu.Lock()
			s.shown = append(s.shown, b[:n]...)
			s.mu.Unlock()
			select {
			case s.news <- struct{}{}:
			default:
			}
			if err != nil { // nobody has the terminal any more
				return
			}
		}
	}()
	t.Cleanup(func() {
		f.Close() // the person goes: the kernel hangs up on the shell
		<-over
		late := time.AfterFunc(10*time.Second, func() { cmd.Process.Kill() })
		cmd.Wait()
		if !late.Stop() {
			t.Error("the shell outlives its terminal")
		}
	})
	s.AwaitPrompt()
	return s
}

// control calls f with the terminal; Fd would make reads of it block.
func (s *Terminal) control(f func(fd int) error) {
	s.T.Helper()
	rc, err := s.f.SyscallConn()
	if err == nil {
		cerr := rc.Control(func(fd uintptr) { err = f(int(fd)) })
		err = errors.Join(err, cerr)
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

// Resize changes the size of the window.
func (s *Terminal) Resize(rows, cols uint16) {
	s.control(func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: cols})
	})
}

// Type sends keystrokes.
func (s *Terminal) Type(text string) {
	if _, err := s.f.WriteString(text); err != nil {
		s.T.Errorf("cannot type: %v", err)
	}
}

// ExpectMatch waits for a match in what is shown after the last one, and returns its parts.
func (s *Terminal) ExpectMatch(re *regexp.Regexp) []string {
	s.T.Helper()
	late := time.After(20 * time.Second)
	for {
		s.mu.Lock()
		rest := s.shown[s.Consumed:]
		s.mu.Unlock()
		if m := re.FindSubmatchIndex(rest); m != nil {
			s.Consumed += m[1]
			parts := []string{string(rest[:m[0]])}
			for i := 2; i < len(m); i += 2 {
				parts = append(parts, string(rest[m[i]:m[i+1]]))
			}
			return parts
		}
		select {
		case <-s.news:
		case <-late:
			s.T.Fatalf("%sno %v in %.2000q after %q", s.Run, re, rest, s.shown[max(0, s.Consumed-400):s.Consumed])
		}
	}
}

// Fg brings the last job to the front, and waits until the terminal is its own: a key
// pressed before would be the shell's.
func (s *Terminal) Fg() {
	s.T.Helper()
	shell := s.front()
	s.Begin("fg")
	s.Expect("\r\n") // the shell says which
	Until(s.T, "the job has the terminal", 10*time.Second, func() bool { return s.front() != shell })
}

// front is the process group that has the terminal.
func (s *Terminal) front() (pgid int) {
	s.T.Helper()
	s.control(func(fd int) (err error) {
		pgid, err = unix.IoctlGetInt(fd, unix.TIOCGPGRP)
		return err
	})
	return pgid
}

// Expect waits for text and returns what was shown before it.
func (s *Terminal) Expect(text string) string {
	s.T.Helper()
	return s.ExpectMatch(regexp.MustCompile(regexp.QuoteMeta(text)))[0]
}

// AwaitPrompt waits for the prompt and returns the exit code that it shows.
func (s *Terminal) AwaitPrompt() string {
	s.T.Helper()
	return s.ExpectMatch(Prompt)[1]
}

// Do types a command, in which RUN stands for how it is run, and returns what it showed,
// its code with it.
func (s *Terminal) Do(command string) string {
	s.T.Helper()
	s.Begin(command)
	p := s.ExpectMatch(Prompt)
	return p[0] + "code " + p[1]
}

// Begin types a command, and does not wait for its end.
func (s *Terminal) Begin(command string) {
	s.T.Helper()
	s.Type(strings.ReplaceAll(command, "RUN ", s.Run) + "\n")
	s.Expect("\r\n") // its echo
}
