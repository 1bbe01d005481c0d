package agent

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	unumexec "github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// screen collects what a terminal shows.
type screen struct {
	mu sync.Mutex
	b  strings.Builder
}

func (s *screen) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(b)
}

func (s *screen) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

func (s *screen) has(x string) func() bool {
	return func() bool { return strings.Contains(s.String(), x) }
}

func (r *rig) terminal(args ...string) (*exec.Cmd, *os.File, *screen) {
	r.t.Helper()
	c := r.cmd(args...)
	f, err := pty.StartWithSize(c, &pty.Winsize{Rows: 37, Cols: 101})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { f.Close() })
	s := &screen{}
	go func() {
		b := make([]byte, 4096)
		for {
			n, err := f.Read(b)
			s.Write(b[:n])
			if err != nil {
				return
			}
		}
	}()
	return c, f, s
}

func TestTerminal(t *testing.T) {
	r := newRig(t)
	c, f, s := r.terminal("run", "sh", "-c", `for i in 0 1 2; do test -t $i && echo tty$i; done; stty size; tty; trap 'stty size' WINCH; trap 'echo int; exit 33' INT; ps -o pid= -o tty= -p $$; echo up; while :; do sleep 0.02; done`)
	until(t, "up", s.has("up\r\n"))
	for _, want := range []string{"tty0\r\n", "tty1\r\n", "tty2\r\n", "37 101\r\n", "/dev/pts/"} {
		if !s.has(want)() {
			t.Errorf("no %q in %q", want, s.String())
		}
	}
	before, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil || before.Lflag&unix.ICANON != 0 {
		t.Errorf("the caller's terminal is not raw: %v", err)
	}
	pty.Setsize(f, &pty.Winsize{Rows: 50, Cols: 120})
	until(t, "new size", s.has("50 120\r\n"))
	f.WriteString("\x03")
	until(t, "interrupt", s.has("int\r\n"))
	c.Wait()
	if c.ProcessState.ExitCode() != 33 {
		t.Errorf("%v", c.ProcessState)
	}
	after, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil || after.Lflag&(unix.ICANON|unix.ECHO|unix.ISIG) != unix.ICANON|unix.ECHO|unix.ISIG {
		t.Errorf("the caller's terminal was not put back: %v", err)
	}
}

// TestStoppedFromOutside: the command stands still with its command line, and has its terminal afterwards.
func TestStoppedFromOutside(t *testing.T) {
	r := newRig(t)
	c, f, s := r.terminal("run", "sh", "-c", "echo up; read code; exit $code")
	until(t, "up", s.has("up\r\n"))
	c.Process.Signal(unix.SIGSTOP)
	until(t, "the command stops", func() bool { js := r.mgrs[2].Jobs(); return len(js) == 1 && js[0].Stopped })
	c.Process.Signal(unix.SIGCONT)
	f.WriteString("7\r")
	until(t, "it ends", func() bool { return state(c.Process.Pid) == 'Z' })
	if c.Wait(); c.ProcessState.ExitCode() != 7 {
		t.Error(c.ProcessState)
	}
}

// TestKeysWait: what is typed before a command has been given the terminal is for it, an
// interrupt too.
func TestKeysWait(t *testing.T) {
	r := newRig(t)
	t.Setenv("UNUM_SOCKET", r.sock)
	c, err := frontend.Begin(r.ctx(), &jobapi.Ask{Program: jobapi.Program{Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte("echo up; exec sleep 1000")},
		Env: [][]byte{[]byte("PATH=/bin:/usr/bin")}, Cwd: []byte("/"), Stdio: [3]uint8{jobapi.TTY, jobapi.TTY, jobapi.TTY}, Back: true}})
	if err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(20*time.Second, c.Close).Stop()
	s := &screen{}
	go c.Streams.Rings[1].Drain(s)
	until(t, "up", s.has("up\r\n"))
	b, err := c.Streams.Rings[0].Room(r.ctx())
	if err != nil {
		t.Fatal(err)
	}
	c.Streams.Rings[0].Put(copy(b, "\x03"))
	time.Sleep(50 * time.Millisecond) // in which it must not reach the terminal
	if s.has("^C")() {
		t.Error("typed at nobody")
	}
	c.Tell(jobapi.Tell{Front: true})
	for {
		ev, err := c.Next()
		if err != nil {
			t.Fatal(err)
		}
		if ev.Ended {
			if ev.Signal != int(unix.SIGINT) {
				t.Errorf("%+v", ev)
			}
			return
		}
	}
}

// TestTerminalPutBack: also when the command line is ended by a signal, or the
// daemon goes away.
func TestTerminalPutBack(t *testing.T) {
	r := newRig(t)
	for _, end := range []string{"signal", "daemon"} {
		c, f, s := r.terminal("run", "sh", "-c", "echo up; sleep 1000")
		until(t, "up", s.has("up\r\n"))
		code := 143
		if end == "signal" {
			c.Process.Signal(unix.SIGTERM)
		} else {
			code = 125
			r.stop()
			defer r.up()
		}
		c.Wait()
		if c.ProcessState.ExitCode() != code {
			t.Errorf("%s: %v", end, c.ProcessState)
		}
		if after, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS); err != nil || after.Lflag&unix.ICANON == 0 {
			t.Errorf("%s: the caller's terminal was not put back", end)
		}
	}
}

// TestSilentDaemon: who waits for a command to start can give it up, whatever the daemon
// does.
func TestSilentDaemon(t *testing.T) {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("UNUM_SOCKET", l.Addr().String())
	asked := func() {
		c, err := l.Accept()
		if err != nil {
			t.Error(err)
			return
		}
		io.ReadFull(c, make([]byte, 5))
		late := time.AfterFunc(20*time.Second, func() { c.Close() })
		t.Cleanup(func() { late.Stop(); c.Close() })
	}
	for key, sig := range map[string]syscall.Signal{"\x03": unix.SIGINT, "\x1c": unix.SIGQUIT} {
		c := exec.Command(unumBin, "run", "true")
		f, err := pty.Start(c)
		if err != nil {
			t.Fatal(err)
		}
		asked()
		f.WriteString(key)
		c.Wait()
		f.Close()
		if ws := c.ProcessState.Sys().(syscall.WaitStatus); ws.Signal() != sig {
			t.Errorf("%q: %v", key, c.ProcessState)
		}
	}
	// A daemon that dies may have started what outlives it.
	go func() {
		c, err := l.Accept()
		if err != nil {
			t.Error(err)
			return
		}
		head := make([]byte, 5) // the length of what follows the first four
		io.ReadFull(c, head)
		io.CopyN(io.Discard, c, int64(binary.BigEndian.Uint32(head))-1)
		c.Close()
	}()
	if out, err := exec.Command(unumBin, "run", "--detach", "true").CombinedOutput(); err == nil || !strings.Contains(string(out), "it is unknown whether the command was started; see unum ps\n") {
		t.Errorf("%v: %s", err, out)
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		asked()
		cancel()
	}()
	if err := unumexec.CommandContext(ctx, "true").Start(); err != context.Canceled {
		t.Errorf("package exec: %v", err)
	}
}

// TestRemark: what is to be said of a command that has started is said to a person, and
// not for each command of a shell.
func TestRemark(t *testing.T) {
	const text = "it is another file"
	log := slog.New(slog.NewTextHandler(testWriter{t}, nil))
	sock := filepath.Join(t.TempDir(), "sock")
	t.Setenv("UNUM_SOCKET", sock)
	s := socket.New(socket.Config{Path: sock, Log: log})
	s.Handle(jobapi.VerbFrontEnd, home.RunHandler(home.Confine, func(_ context.Context, _ socket.Cred, _ *jobapi.Ask, set *ringbuf.Set, _ <-chan jobapi.Tell, tell func(jobapi.Event)) {
		tell(jobapi.Event{Job: 1, Node: 2, Text: text})
		for _, r := range set.Rings[1:] {
			r.End(0)
		}
		tell(jobapi.Event{Job: 1, Node: 2, Ended: true})
	}))
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error)
	go func() { served <- s.Run(ctx) }()
	defer func() { cancel(); <-served }()
	until(t, "it serves", func() bool {
		c, err := socket.Dial(ctx, sock)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	for _, v := range []struct {
		shows   string
		command []string
	}{
		{"unum: " + text + "\r\n", []string{"run", "true"}},
		{"", []string{"sh", "-c", "true"}},
	} {
		c := exec.Command(unumBin, v.command...)
		f, err := pty.Start(c)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(f) // its end is EIO
		if err := c.Wait(); err != nil || string(b) != v.shows {
			t.Errorf("%v: %v, the terminal shows %q", v.command, err, b)
		}
		f.Close()
	}
	if b, err := exec.Command(unumBin, "run", "true").CombinedOutput(); err != nil || len(b) > 0 {
		t.Errorf("%v, a program that reads sees %q", err, b)
	}
}

// TestTypedByAProgram: a terminal whose keys come from a pipe has an end of input.
func TestTypedByAProgram(t *testing.T) {
	r := newRig(t)
	for _, text := range []string{"one\ntwo\n", "one\ntwo", ""} {
		if got := r.run(strings.NewReader(text), "run", "--tty", "--timeout", "20s", "sh", "-c", "stty -echo; cat"); got.code != 0 || !strings.HasSuffix(strings.ReplaceAll(got.out, "\r", ""), text) {
			t.Errorf("%q: %+v", text, got)
		}
	}
}

func TestTerminalInput(t *testing.T) {
	r := newRig(t)
	c, f, s := r.terminal("run", "cat")
	f.WriteString("hello\n")
	until(t, "echo and line", s.has("hello\r\nhello\r\n"))
	f.WriteString("\x04") // end of file, made by the line discipline over there
	c.Wait()
	if c.ProcessState.ExitCode() != 0 {
		t.Errorf("%v", c.ProcessState)
	}
	// Nobody has the terminal open for a while.
	c, f, s = r.terminal("run", "sh", "-c", "exec <&- >&- 2>&-; sleep 0.2; exec </dev/tty >/dev/tty; read x; echo $x; exit 5")
	f.WriteString("again\n")
	c.Wait()
	if c.ProcessState.ExitCode() != 5 || !s.has("again\r\nagain\r\n")() {
		t.Errorf("%v: %q", c.ProcessState, s.String())
	}
	// A shell with job control.
	c, f, s = r.terminal("run", "bash", "--norc", "-i")
	f.WriteString("PS1='#'' '\n")
	until(t, "prompt", s.has("# "))
	f.WriteString("sh -c 'echo ready; exec sleep 1000'\n")
	until(t, "sleep has the terminal", s.has("\rready\r\n"))
	f.WriteString("\x1a")
	until(t, "stopped", s.has("Stopped"))
	f.WriteString("kill %1; exit 21\n")
	f.WriteString("exit 21\n")
	c.Wait()
	if c.ProcessState.ExitCode() != 21 {
		t.Errorf("%v: %q", c.ProcessState, s.String())
	}
}
