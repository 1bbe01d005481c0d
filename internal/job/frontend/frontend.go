package frontend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/pipes"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/spread"
	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/rlimit"
)

// Run is `unum run`; args are what follows it. It returns the exit code.
func Run(args []string) int {
	o, help, err := parse(args)
	switch {
	case help:
		fmt.Print(Usage("run"))
		return 0
	case err != nil:
		fmt.Fprintf(os.Stderr, "unum: run: %v\ntry: unum run --help\n", err)
		return jobapi.CodeFailed
	}
	for _, w := range o.warnings {
		fmt.Fprintf(os.Stderr, "unum: run: warning: %s\n", w)
	}
	return execute(&o)
}

// Sh is `unum sh`, or a link by the name of a shell.
func Sh(shell string, args []string) int {
	if len(args) == 1 && (args[0] == "--help" || args[0] == "-h") {
		fmt.Print(shUsage)
		return 0
	}
	command := append([]string{"/bin/" + shell}, args...)
	if pipes.HasJobServer(os.Getenv("MAKEFLAGS")) {
		// The command is a make itself. Its recipes go through unum sh again, each with its place in the count.
		return fail(syscall.Exec(command[0], command, os.Environ()))
	}
	return execute(&options{command: command, shell: true})
}

// forwarded are the signals passed on to the command. With WINCH and CONT goes more
// than that.
var forwarded = []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGCONT, unix.SIGWINCH, unix.SIGTSTP}

type session struct {
	o     *options
	term  *terminal // nil if the command has none
	typed *typed    // nil unless it has none and our input is one
	file  *rewinder // nil unless our input is one
	pipe  *peeker   // nil unless our input is one, or a socket
	extra extraPipes
	call  *Call

	child *spread.Invocation // nil unless this process is a stand-in
	stays bool               // no node has started the child

	exited      atomic.Bool // the program is gone, although its output may not have passed yet
	interrupted sync.Once   // starts endIfStalled

	readTTY sync.Once
	outs    sync.WaitGroup
	begun   chan struct{}        // closed when the command has started; signals are its from then on
	shown   *screen              // the command's terminal
	stops   chan *jobapi.Stopped // of the command
	stopped bool                 // and this process with it; for pass, like what follows
	turn    int                  // how often it was continued

	mu      sync.Mutex
	problem string // input that could not be read, or output not written for another reason than a missing reader
}

func fail(err error) int {
	var e *errs.Error
	text := err.Error()
	if errors.As(err, &e) && e.Remedy != "" && !strings.Contains(text, "\ntry: ") {
		text += "\ntry: " + e.Remedy
	}
	fmt.Fprintf(os.Stderr, "unum: run: %s\n", text)
	return jobapi.CodeFailed
}

func execute(o *options) int {
	a := &o.ask
	p := &a.Program
	for _, s := range o.command {
		p.Argv = append(p.Argv, []byte(s))
	}
	signals := make(chan os.Signal, 64)
	for _, s := range forwarded {
		// What the caller had us ignore (nohup, a shell's background job) is
		// ignored by the command too.
		if n := s.(syscall.Signal); (n == unix.SIGHUP || n == unix.SIGINT) && signal.Ignored(n) {
			p.Ignored = append(p.Ignored, int(n))
			continue
		}
		signal.Notify(signals, s)
	}
	if err := Inherit(p, a.SetEnv); err != nil {
		return fail(err)
	}
	if a.Image.Ref == "" {
		p.Size = size(p)
	}
	s := &session{o: o, begun: make(chan struct{}), stops: make(chan *jobapi.Stopped)}
	if s.choosePipes(); a.Detach {
		p.Stdio = [3]uint8{jobapi.Null, jobapi.Null, jobapi.Null}
	} else {
		p.Stdio, a.Stops = kinds(o.tty), true
		if p.Stdio[0] == jobapi.Pipe && isTTY(0) {
			s.typed = newTyped(0)
		}
		if p.Rewinds = p.Stdio[0] == jobapi.Pipe && is(0, unix.S_IFREG); p.Rewinds {
			s.file = &rewinder{}
		} else if p.Stdio[0] == jobapi.Pipe {
			s.pipe = newPeeker(0)
			p.Peeks = s.pipe != nil
		}
		if p.NeedsTTY() {
			if t, err := openTerminal(0, o.shell); err == nil {
				s.term = t
				p.Window, p.Termios, p.Back = t.window(), t.settings(), !t.foreground()
			}
		}
	}
	s.shown, a.Waiting = newScreen(s.term), s.announce
	go s.pass(signals)
	var err error
	if s.call, err = Begin(context.Background(), a); err != nil {
		return fail(err)
	}
	if s.term != nil {
		// The command's own terminal stops it in the background, and we follow.
		signal.Ignore(unix.SIGTTIN, unix.SIGTTOU)
		defer s.term.close()
	}
	return s.conclude()
}

// size returns the size of the file that p would execute here; 0 if there is none, or if it
// is looked for in the tree: nothing there is touched before the daemon was asked.
func size(p *jobapi.Program) int64 {
	for _, path := range p.Files() {
		if strings.HasPrefix(path, jobapi.Tree) || path[0] != '/' && p.InTree() {
			return 0
		}
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && unix.Access(path, unix.X_OK) == nil {
			return st.Size
		}
	}
	return 0
}

// Inherit gives p this process's working directory, umask, nice value, resource limits and environment.
// The variables in sets, each KEY=VALUE, override the environment.
func Inherit(p *jobapi.Program, sets []string) error {
	p.Env = environment(sets)
	return Surroundings(p)
}

// Surroundings fills in what a command inherits of this process but its environment
// and streams.
func Surroundings(p *jobapi.Program) error {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Getcwd(buf)
	switch {
	case err == unix.ENOENT:
		p.CwdGone = true
		p.Cwd = []byte("/")
	case err != nil:
		return errs.Wrap(err, "working directory", "")
	case n > 1 && buf[0] == '/':
		p.Cwd = buf[:n-1] // without its NUL
	default:
		return errs.E(errs.NotFound, "working directory", "", "its file system was unmounted, as unum down does with /unum").
			WithRemedy(`cd "$PWD" after it is mounted again (unum up mounts /unum), or change to another directory`)
	}
	if p.Umask, err = umask(); err != nil {
		return err
	}
	if pr, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
		p.Nice = 20 - pr // the system call's way of saying it
	}
	for res := range 16 {
		var l unix.Rlimit
		if unix.Getrlimit(res, &l) != nil {
			continue
		}
		if res == unix.RLIMIT_NOFILE && rlimit.Nofile.Max != 0 {
			l.Cur, l.Max = rlimit.Nofile.Cur, rlimit.Nofile.Max
		}
		p.Rlimits = append(p.Rlimits, jobapi.Rlimit{Resource: res, Cur: l.Cur, Max: l.Max})
	}
	return nil
}

// umask reads the process's. The system call of this name would change it, for a moment,
// for whatever else the program does.
func umask() (int, error) {
	const path = "/proc/self/status"
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(strings.Join(procinfo.Status(b).Words("Umask"), ""), 8, 16)
	return int(n), errs.Wrap(err, "umask", path)
}

// flow starts the streams of a command that has started.
func (s *session) flow() {
	p := &s.o.ask.Program
	if s.foreground() && s.term != nil { // before it shows anything
		// It may have been given to us since Begin, or have another size.
		s.call.Tell(jobapi.Tell{Front: p.Back, Window: s.term.window()})
	}
	close(s.begun)
	if p.Stdio[0] == jobapi.Pipe {
		var in io.Reader = &descriptor{fd: 0}
		if s.typed != nil {
			signal.Ignore(unix.SIGTTIN) // its shell may take it between a look and a read
			in = s.typed
		} else if s.file != nil {
			in = s.file
		} else if s.pipe != nil {
			in, s.pipe.ring = s.pipe, s.call.Streams.Rings[0]
		}
		go func() {
			err := s.call.Streams.Rings[0].Fill(input{in, s})
			if err == nil && s.pipe != nil { // its end has gone ahead
				s.pipe.ring.AwaitUse()
				s.pipe.end()
			} else if err == ringbuf.ErrGone && s.file == nil {
				s.pipe.end()
				unix.Close(0) // whoever writes to it shall know
			} else {
				s.noteInput(err)
			}
		}()
	}
	for fd := 1; fd <= 2; fd++ {
		if p.Carries(fd) {
			s.outs.Go(func() { s.output(fd) })
		}
	}
}

// input records a failure before the program sees the end of its input, after which it may exit with code 0.
type input struct {
	from io.Reader
	s    *session
}

func (in input) Read(p []byte) (int, error) {
	n, err := in.from.Read(p)
	in.s.noteInput(err)
	return n, err
}

func (s *session) noteInput(err error) {
	if err != nil && err != io.EOF && err != ringbuf.ErrGone {
		s.noteProblem(fmt.Sprintf("cannot read stdin: %v", err))
	}
}

// noteProblem makes the command fail, whatever its exit code is.
func (s *session) noteProblem(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.problem = text
}

// More implements ringbuf.PartReader.
func (in input) More() bool {
	parts, is := in.from.(ringbuf.PartReader)
	return is && parts.More()
}

func (s *session) output(fd int) {
	p := &s.o.ask.Program
	whole := &lines{w: &descriptor{fd: fd}, pipe: is(fd, unix.S_IFIFO)}
	var w io.Writer = whole
	if p.Stdio[fd] == jobapi.TTY {
		w = s.shown
		defer s.shown.add(math.MaxInt64) // nobody shall wait for more
	}
	read, unread := context.WithCancel(context.Background())
	defer unread()
	if whole.pipe { // else the command's first write after that would succeed
		whenUnread(fd, unread)
	}
	out := s.call.Streams.Rings[fd]
	err := out.DrainUntil(read, w)
	switch err {
	case nil:
		_, err = whole.Write(nil) // its node may have died in the middle of a line
	case context.Canceled:
		out.Refuse()
		err = nil
	}
	if fd == 1 && !p.NeedsTTY() && p.Stdio[2] != jobapi.Same {
		// The reader of our output may be waiting for its end. Some file systems say only now that they are full.
		err = cmp.Or(err, unix.Close(1))
	}
	if err != nil && err != unix.EPIPE && !(err == unix.EIO && s.term != nil) {
		s.noteProblem(fmt.Sprintf("cannot write to %s: %v", [3]string{"", "stdout", "stderr"}[fd], err))
	}
}

// foreground gives the terminal to the command, if it needs one and it is ours to
// give. Its input is read only from then on.
func (s *session) foreground() bool {
	if !s.o.ask.Program.NeedsTTY() || s.term != nil && !s.term.enter() {
		return false
	}
	s.readTTY.Do(func() {
		var typed io.Reader = &descriptor{fd: 0}
		if s.term != nil {
			typed = keyboard{s.term, s.term.original.Cc[unix.VINTR], s.call}
		}
		go s.call.Streams.Rings[0].Fill(typed)
	})
	return true
}

// unknown is said when nobody has answered for a detached command.
const unknown = "it is unknown whether the command was started; see unum ps"

// alone deals with a signal for a command that has not started, as any program would.
// The daemon gives up what has no caller.
func (s *session) alone(sig syscall.Signal) {
	switch {
	case s.child != nil && s.child.Ignores(sig):
	case s.child != nil:
		dieAs(sig)
	case sig == unix.SIGTSTP:
		Raise(sig, false)
	case sig != unix.SIGCONT && sig != unix.SIGWINCH:
		if s.o.ask.Detach {
			fmt.Fprintln(os.Stderr, "unum: run: interrupted: "+unknown)
		}
		if s.term != nil {
			s.term.close() // the command may be starting just now
		}
		Raise(sig, false)
	}
}

// running reports whether the command has started.
func (s *session) running() bool {
	select {
	case <-s.begun:
		return true
	default:
		return false
	}
}

// lookAgain is how soon a command in the background finds that its shell has given it
// the terminal: one that runs is not told.
const lookAgain = 200 * time.Millisecond

// pass forwards signals, and has this process stop with the command, until it ends.
func (s *session) pass(signals <-chan os.Signal) {
	begun := s.begun
	continued := false // before we heard of the command's start: the daemon may have stopped it
	for {
		var look <-chan time.Time
		if s.running() {
			begun = nil
			if continued {
				continued = false
				s.turn++
				s.goOn(s.foreground())
			}
			if s.term != nil && !s.term.has() {
				look = time.After(lookAgain)
			}
		}
		select {
		case <-begun:
		case sig, open := <-signals:
			switch {
			case !open:
				return
			case !s.running():
				continued = continued || sig == unix.SIGCONT
				s.alone(sig.(syscall.Signal))
			case sig == unix.SIGCONT:
				s.stopped = false
				s.turn++
				s.goOn(s.foreground())
			case sig == unix.SIGWINCH && s.term != nil:
				s.call.Tell(jobapi.Tell{Window: s.term.window()})
			default:
				s.call.Tell(jobapi.Tell{Signal: int(sig.(syscall.Signal))})
				s.noteSignal(sig.(syscall.Signal))
			}
		case st := <-s.stops:
			s.stop(st)
		case <-look:
			if s.foreground() {
				s.call.Tell(jobapi.Tell{Front: true, Window: s.term.window()})
			}
		}
	}
}

// goOn continues the command, as this process was, if it has not heard of this turn yet.
func (s *session) goOn(front bool) {
	t := jobapi.Tell{Signal: int(unix.SIGCONT), Turn: s.turn, Front: front}
	if s.term != nil {
		t.Window = s.term.window()
	}
	s.call.Tell(t)
}

// stop stops this process as the command was stopped, so that the caller's shell sees
// what it would have seen of the command.
func (s *session) stop(st *jobapi.Stopped) {
	sig := syscall.Signal(st.Signal)
	switch {
	case s.stopped:
		return
	case st.Turn != s.turn: // it has been continued since, if that was not lost on the way
		s.goOn(s.foreground())
		return
	case sig == unix.SIGSTOP && s.term == nil:
		return // no key did it: who did will continue it, and not us
	}
	if sig != unix.SIGSTOP && orphaned() {
		if sig != unix.SIGTSTP { // it needs a terminal that it will not have again
			s.readTTY.Do(func() {
				in := s.call.Streams.Rings[0]
				in.End(in.At())
			})
		}
		s.turn++
		s.goOn(sig != unix.SIGTSTP || s.foreground())
		return
	}
	if s.term != nil {
		s.term.leave() // and not before: a key pressed meanwhile would mean something else
	}
	s.stopped = true
	Raise(sig, s.term != nil && sig != unix.SIGSTOP)
}

// remark says something of a command that has started to a person who looks on: who reads
// stderr by program has the command's own words only. A shell's commands are many.
func (s *session) remark(text string) {
	if text != "" && !s.o.shell && isTTY(2) {
		fmt.Fprintf(os.Stderr, "unum: %s\n", text)
	}
}

// conclude waits for the command's end and returns the exit code.
func (s *session) conclude() int {
	ev, err := s.call.Next()
	if err == nil && !ev.Ended {
		s.remark(ev.Text)
	}
	for err == nil && !ev.Ended && !s.o.ask.Detach { // it has started, or stopped
		if !s.running() {
			s.flow()
			s.extra.start(&ev, s.noteProblem)
		}
		if ev.Exited {
			s.exited.Store(true)
		}
		if st := ev.Stopped; st != nil {
			go func() {
				s.shown.await(st.Shown)
				s.stops <- st
			}()
		}
		ev, err = s.call.Next()
	}
	if s.stays = ev.Stays || s.child != nil && s.call.certainlyUnstarted(err); s.stays {
		return 0
	}
	s.exited.Store(true)
	if s.file != nil && ev.Taken != nil {
		s.file.rewind(*ev.Taken)
	} else if s.child != nil && ev.Taken != nil {
		s.advanceInput(*ev.Taken)
	}
	s.pipe.end()
	s.outs.Wait()
	s.extra.finish(err != nil || ev.Code == jobapi.CodeFailed && ev.Text != "")
	if s.term != nil {
		s.term.close()
	}
	if s.o.ask.Detach && errs.Has(err, errs.Unavailable) { // the daemon's end is not the command's
		err = fmt.Errorf("%w: %s", err, unknown)
	}
	if stop, ok := errors.AsType[interruption](err); ok {
		if fail(err); s.child != nil {
			dieAs(stop.signal)
		}
		if stop.signal != unix.SIGTERM { // as if the signal had ended the command; see below
			Raise(stop.signal, s.term != nil)
		}
		return jobapi.CodeSignal + int(stop.signal)
	}
	if err != nil {
		return fail(err)
	}
	if !ev.Ended {
		if _, err := fmt.Println(ev.Job); err != nil {
			return fail(fmt.Errorf("the command runs as job %d, but: %w", ev.Job, err))
		}
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case ev.Code == jobapi.CodeNotFound && ev.Text != "", ev.Code == jobapi.CodeNotExecutable && ev.Text != "":
		fmt.Fprintf(os.Stderr, "unum: %s\n", ev.Text)
	case ev.Text != "":
		fmt.Fprintf(os.Stderr, "unum: run: %s\n", ev.Text)
	}
	if s.problem != "" {
		fmt.Fprintf(os.Stderr, "unum: run: %s\n", s.problem)
		return jobapi.CodeFailed
	}
	if s.child != nil && ev.Signal != 0 {
		dieAs(syscall.Signal(ev.Signal))
	}
	switch sig := syscall.Signal(ev.Signal); sig {
	case 0, unix.SIGPIPE: // of which a shell says nothing either
	case unix.SIGINT, unix.SIGQUIT:
		// Shells and make give up what they are at when a command ends by these.
		Raise(sig, s.term != nil)
	default: // it would have said so, and now sees only a code
		if ev.Text == "" && isTTY(2) {
			fmt.Fprintf(os.Stderr, "unum: %s\n", ev.Cause)
		}
	}
	return ev.Code
}
