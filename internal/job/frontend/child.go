package frontend

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/spread"
)

// StandIn is the process that a job's watcher has put in the place of a spread program (package spread). It returns an
// exit code, unless it becomes the program.
func StandIn() int {
	runtime.LockOSThread() // the main thread has the process's name, and the signal for its parent's death
	v, err := spread.Parse(os.Args, os.Environ())
	if err == nil {
		err = os.Setenv("UNUM_SOCKET", v.Socket)
	}
	if err != nil {
		return fail(err)
	}
	v.Disguise()
	s := &session{o: &options{shell: true}, child: v, begun: make(chan struct{}), stops: make(chan *jobapi.Stopped)}
	signals := s.catchChildSignals()
	plan, stay := v.Examine()
	if stay == nil {
		stay = s.beginChild(plan)
	}
	if stay != nil {
		spread.Report(stay)
	} else if code := s.conclude(); !s.stays {
		return code
	}
	signals.release()
	fmt.Fprintf(os.Stderr, "unum: %v\n", v.Stay())
	return jobapi.CodeNotExecutable
}

// childSignals passes a stand-in's signals on.
type childSignals struct {
	v      *spread.Invocation
	caught chan os.Signal
	passed chan struct{} // closed when all of caught have had their effect
}

// catchChildSignals has the program receive whatever signal another process can send to it.
func (s *session) catchChildSignals() *childSignals {
	const firstRealTime, lastRealTime = 35, 64 // the C library has those between 31 and 35
	c := &childSignals{s.child, make(chan os.Signal, lastRealTime), make(chan struct{})}
	all := append([]os.Signal{unix.SIGALRM, unix.SIGABRT, unix.SIGSEGV, unix.SIGBUS, unix.SIGILL, unix.SIGFPE, unix.SIGTRAP, unix.SIGSYS,
		unix.SIGVTALRM, unix.SIGXCPU, unix.SIGIO, unix.SIGPWR}, forwarded...)
	for sig := syscall.Signal(firstRealTime); sig <= lastRealTime; sig++ {
		all = append(all, sig)
	}
	signal.Notify(c.caught, all...)
	go func() {
		defer close(c.passed)
		s.pass(c.caught)
	}()
	return c
}

// release returns when no signal that was meant for the program can be lost any more.
func (c *childSignals) release() {
	c.v.RestoreSignals()
	signal.Stop(c.caught) // it waits for those that the runtime has caught
	close(c.caught)
	<-c.passed
}

// beginChild asks the daemon to place the child, or returns why that is not possible.
func (s *session) beginChild(plan *spread.Plan) *jobapi.Stayed {
	a, v := &s.o.ask, s.child
	p := &a.Program
	a.Root, a.Stops, a.Waiting = jobapi.RootHome, true, s.announce
	p.Child, p.Path, p.Argv, p.Env, p.Pipes = &plan.Child, []byte(v.Path), byteStrings(v.Argv), byteStrings(plan.Pipes.Env), plan.Pipes.List
	if !strings.Contains(v.Path, "/") { // it must not be looked for in PATH
		p.Path = append([]byte("./"), p.Path...)
	}
	for sig := syscall.Signal(1); sig < 64; sig++ {
		if v.Ignores(sig) {
			p.Ignored = append(p.Ignored, int(sig))
		}
	}
	if p.Stdio = kinds(new(false)); plan.Child.Input != nil {
		p.Stdio[0] = jobapi.Null
	} else if p.Stdio[0] == jobapi.Pipe {
		s.pipe, p.Peeks = newPeeker(0), true
		s.pipe.onShared = s.noteProblem
	}
	s.extra.set, s.shown = plan.Pipes, newScreen(nil)
	err := Surroundings(p)
	if err == nil {
		s.call, err = Begin(context.Background(), a)
	}
	if err != nil {
		return &jobapi.Stayed{Program: v.Name, Reason: jobstate.StayRefused, Example: err.Error()}
	}
	return nil
}

func byteStrings(list []string) [][]byte {
	out := make([][]byte, len(list))
	for i, s := range list {
		out[i] = []byte(s)
	}
	return out
}

// advanceInput moves the offset of an input file as far as the program has moved that of its copy.
func (s *session) advanceInput(taken int64) {
	input := s.o.ask.Program.Child.Input
	if input == nil || taken == 0 {
		return
	}
	// The kernel makes a relative seek atomic, so of two children that have read the same bytes, one finds out.
	if at, err := unix.Seek(0, taken, io.SeekCurrent); err != nil || at != input.Offset+taken {
		s.noteProblem("another process has read from the program's input file at the same time, so both may have got the same bytes")
	}
}

// stallGrace is how long the output of a program that was asked to end, and has ended, waits for its reader.
const stallGrace = time.Second

// noteSignal lets a signal end a child even if nobody reads its output. On this node, the program would have been blocked
// in a write and have died there, so its parent may wait for it without reading.
func (s *session) noteSignal(sig syscall.Signal) {
	if s.child != nil && !s.child.Ignores(sig) && (EndsWait(sig) || sig == unix.SIGHUP) {
		s.interrupted.Do(func() { go s.endIfStalled(sig) })
	}
}

func (s *session) endIfStalled(sig syscall.Signal) {
	outputs := []unix.PollFd{{Fd: 1, Events: unix.POLLOUT}, {Fd: 2, Events: unix.POLLOUT}}
	for _, f := range s.extra.set.List {
		if f.Kind == jobapi.PipeOut {
			outputs = append(outputs, unix.PollFd{Fd: int32(f.FD), Events: unix.POLLOUT})
		}
	}
	for {
		exited := s.exited.Load()
		time.Sleep(stallGrace)
		if ready, err := unix.Poll(outputs, 0); exited && err == nil && ready < len(outputs) { // a closed one counts as ready
			dieAs(sig)
		}
	}
}

// dieAs has a stand-in meet a signal with its default action, but without a core file, which would not be the program's.
func dieAs(sig syscall.Signal) {
	if sig != unix.SIGCONT && sig != unix.SIGWINCH && sig != unix.SIGTSTP {
		unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	}
	if sig != unix.SIGCONT && sig != unix.SIGWINCH {
		Raise(sig, false)
	}
}
