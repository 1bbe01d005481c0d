package behave

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["lock"] = lockWorker }

// lockWorker takes locks as it is told on its standard input, line by line: how
// (fcntl, ofd, flock, or close), kind (r, w, u), start, length, and wait or try.
// It answers each with ok or the errno.
func lockWorker(args []string) int {
	fd, err := unix.Open(args[0], unix.O_RDWR, 0)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	for s := bufio.NewScanner(os.Stdin); s.Scan(); {
		var how, kind, wait string
		var start, length int64
		if _, err := fmt.Sscan(s.Text(), &how, &kind, &start, &length, &wait); err != nil {
			fmt.Println(err)
			return 1
		}
		if how == "close" { // another descriptor of the same file
			other, err := unix.Open(args[0], unix.O_RDONLY, 0)
			if err == nil {
				err = unix.Close(other)
			}
			fmt.Println(word(err))
			continue
		}
		fmt.Println(word(lock(fd, how, kind, start, length, wait == "wait")))
	}
	return 0
}

func word(err error) string {
	if err == nil {
		return "ok"
	}
	return err.Error()
}

func lock(fd int, how, kind string, start, length int64, wait bool) error {
	if how == "flock" {
		op := map[string]int{"r": unix.LOCK_SH, "w": unix.LOCK_EX, "u": unix.LOCK_UN}[kind]
		if !wait {
			op |= unix.LOCK_NB
		}
		return unix.Flock(fd, op)
	}
	l := unix.Flock_t{Type: map[string]int16{"r": unix.F_RDLCK, "w": unix.F_WRLCK, "u": unix.F_UNLCK}[kind], Start: start, Len: length}
	cmd := map[string][2]int{"fcntl": {unix.F_SETLK, unix.F_SETLKW}, "ofd": {unix.F_OFD_SETLK, unix.F_OFD_SETLKW}}[how]
	if wait {
		return unix.FcntlFlock(uintptr(fd), cmd[1], &l)
	}
	return unix.FcntlFlock(uintptr(fd), cmd[0], &l)
}

// locker is another process that takes locks.
type locker struct {
	p    *Place
	cmd  *exec.Cmd
	in   io.WriteCloser
	out  *bufio.Reader
	name string
}

func (p *Place) locker(name string) *locker {
	const self = "/proc/self/exe" // its directory may be closed to this user
	l := &locker{p: p, cmd: exec.Command(self, p.at(name)), name: name}
	l.cmd.Env = append(os.Environ(), "UNUM_TEST_WORKER=lock")
	out, err := l.cmd.StdoutPipe()
	p.OK(err, "pipe")
	l.in, err = l.cmd.StdinPipe()
	p.OK(err, "pipe")
	l.out = bufio.NewReader(out)
	p.OK(l.cmd.Start(), "start")
	p.end = append(p.end, l.kill)
	return l
}

func (l *locker) kill() {
	l.cmd.Process.Kill()
	l.cmd.Wait()
}

func (l *locker) ask(order string) {
	if _, err := io.WriteString(l.in, order+"\n"); err != nil {
		l.p.fail("%s: %v", order, err)
	}
}

func (l *locker) answer(want string) {
	got, err := l.out.ReadString('\n')
	if got = strings.TrimSpace(got); err != nil || got != want {
		l.p.fail("answer %q, %v, want %q", got, err, want)
	}
}

// does demands an answer to an order.
func (l *locker) does(order, want string) {
	if _, err := io.WriteString(l.in, order+"\n"); err != nil {
		l.p.fail("%s: %v", order, err)
	}
	got, err := l.out.ReadString('\n')
	if got = strings.TrimSpace(got); err != nil || got != want {
		l.p.fail("%s: %q, %v, want %q", order, got, err, want)
	}
}

const busy = "resource temporarily unavailable"

// soon waits until a lock that has been given up can be had.
func (p *Place) soon(fd int, how string) {
	for until := time.Now().Add(20 * time.Second); ; time.Sleep(time.Millisecond) {
		err := lock(fd, how, "w", 0, 0, false)
		if err == nil {
			return
		}
		if !errors.Is(err, unix.EAGAIN) || time.Now().After(until) {
			p.fail("%s lock is not given up: %v", how, err)
		}
	}
}

func init() {
	All = append(All, []Behaviour{
		{Name: "locks of processes", do: func(p *Place) {
			p.put("f", "")
			a, b := p.locker("f"), p.locker("f")
			a.does("fcntl w 10 10 try", "ok")
			b.does("fcntl r 19 1 try", busy)
			b.does("fcntl w 20 0 try", "ok")
			b.does("flock w 0 0 try", "ok") // another world
			a.does("fcntl r 10 5 try", "ok")
			b.does("fcntl r 12 1 try", "ok")
			a.does("fcntl w 12 1 try", busy) // no upgrade while another reads
			fd := p.open("f", unix.O_RDWR, 0)
			l := unix.Flock_t{Type: unix.F_WRLCK, Start: 0, Len: 11}
			p.OK(unix.FcntlFlock(uintptr(fd), unix.F_GETLK, &l), "F_GETLK")
			same(p, l.Start, 10, "start of the lock in the way")
			same(p, int(l.Pid), a.cmd.Process.Pid, "its owner")
			a.does("close - 0 0 -", "ok") // any descriptor
			b.does("fcntl w 10 10 try", "ok")
			b.kill()
			a.does("fcntl w 0 0 wait", "ok")
		}},
		{Name: "locks of open files", do: func(p *Place) {
			for _, how := range []string{"ofd", "flock"} {
				p.put(how, "")
				a, b := p.open(how, unix.O_RDWR, 0), p.open(how, unix.O_RDWR, 0)
				p.OK(lock(a, how, "w", 0, 0, false), how)
				p.is(unix.EAGAIN, lock(b, how, "r", 0, 0, false), how+" by another open file")
				twin, err := unix.FcntlInt(uintptr(a), unix.F_DUPFD_CLOEXEC, 0) // or another behaviour's child keeps the lock
				p.OK(err, "dup")
				p.OK(lock(twin, how, "w", 0, 0, false), how+" again, by a copy")
				p.close(p.open(how, unix.O_RDWR, 0)) // ends nothing
				p.close(a)
				p.is(unix.EAGAIN, lock(b, how, "r", 0, 0, false), how+" while a copy is open")
				p.OK(unix.Close(twin), "close")
				p.soon(b, how)
				p.OK(lock(b, how, "r", 0, 0, false), how+" downgrade")
				c := p.open(how, unix.O_RDWR, 0)
				p.OK(lock(c, how, "r", 0, 0, false), how+" shared")
				if how == "flock" { // what there was is given up first, also if the other is refused
					p.is(unix.EAGAIN, lock(b, how, "w", 0, 0, false), "flock upgrade beside another's")
					p.OK(lock(c, how, "w", 0, 0, false), "flock upgrade after that")
				}
				p.OK(lock(b, how, "u", 0, 0, false), how+" unlock")
				p.OK(lock(c, how, "w", 0, 0, false), how+" upgrade")
			}
		}},
		{Name: "locks that are waited for", do: func(p *Place) {
			for _, how := range []string{"fcntl", "ofd", "flock"} {
				p.put(how, "")
				a, b := p.locker(how), p.locker(how)
				a.does(how+" w 0 0 try", "ok")
				b.ask(how + " w 0 0 wait")
				time.Sleep(20 * time.Millisecond) // likely waiting; if not, it is the same
				a.does(how+" u 0 0 try", "ok")
				b.answer("ok")
				a.does(how+" r 0 0 try", busy)
				a.ask(how + " w 0 0 wait")
				b.kill()
				a.answer("ok")
				a.kill()
			}
		}},
		{Name: "waits for locks are interrupted", do: func(p *Place) {
			p.put("f", "")
			a := p.locker("f")
			for _, how := range []string{"fcntl", "flock"} {
				a.does(how+" w 0 0 try", "ok")
				out, _ := p.command("python3", "-Ic", `
import fcntl, signal, sys
f, lock, waiting = open("f", "r+"), fcntl.lockf if sys.argv[1] == "fcntl" else fcntl.flock, False
def ring(*_):
    if waiting:
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
        raise InterruptedError
signal.signal(signal.SIGALRM, ring)
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
try:
    waiting = True
    lock(f, fcntl.LOCK_EX)
except InterruptedError: print("interrupted")
`, how)
				same(p, strings.TrimSpace(out), "interrupted", how)
				a.does(how+" u 0 0 try", "ok")
				p.OK(lock(p.open("f", unix.O_RDWR, 0), how, "w", 0, 0, false), how+" was not left behind")
			}
		}},
	}...)
}
