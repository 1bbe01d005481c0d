// Package exec runs commands on a Unum cluster, with the shape of os/exec: a program
// that imports it in the place of os/exec runs its commands where they cost least.
//
//	out, err := exec.Command("./fit", "--seed", "7").Output()
//
// A command has this process's working directory, environment, user, groups, umask,
// limits and niceness, as under `unum run`. Its program and every file outside /unum
// are those of the node that runs it; LookPath therefore does not exist, and Path is
// looked for there.
//
// What can go wrong besides what os/exec knows is the cluster: then the error is an
// *Error that wraps ErrFailed, and it is unknown whether the command has done its work.
// A command whose node dies says so within five seconds.
//
// This machine must be a node that stores; its daemon is asked by the socket that
// UNUM_SOCKET names, /run/unum/unum.sock without it.
package exec

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	osexec "os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Error is what Start and Wait return for a command that was not started, or of which
// nobody knows how it ended. It is that of os/exec.
type Error = osexec.Error

var (
	// ErrNotFound says that the node which was to run the command has no such program.
	ErrNotFound = osexec.ErrNotFound
	// ErrWaitDelay is returned by Wait when the command ended well, and its output was
	// not at an end WaitDelay later.
	ErrWaitDelay = osexec.ErrWaitDelay
	// ErrFailed says that Unum failed, not the command: no node took it, its node fell
	// silent, or what it wrote may be lost.
	ErrFailed = errors.New("unum failed")
)

// Cmd is a command that is being prepared or run. It cannot be used again after Run,
// Output or CombinedOutput. The fields that os/exec has mean what they mean there.
type Cmd struct {
	Path string   // looked for in PATH, of Env, on the node that runs it
	Args []string // Args[0] is the name of the command
	Env  []string // nil: this process's
	Dir  string   // "": this process's

	Stdin  io.Reader // nil: /dev/null; what the command leaves of it may have been read, but nothing after its end
	Stdout io.Writer // nil: /dev/null
	Stderr io.Writer // as Stdout

	// On names the node that is to run it, as `unum nodes` does; "": the one where it
	// costs least, but for those in NotOn.
	On    string
	NotOn []string
	// Root says whose files it sees, as `unum run --root` does; "": that is chosen.
	// An image's variables replace those in Env that are the same as this process's.
	Root string
	// Name is shown by unum ps.
	Name string
	// Timeout ends the command by SIGTERM, two seconds later by SIGKILL; its exit code is
	// then 124. 0 is none.
	Timeout time.Duration

	Cancel    func() error  // called when the context ends; nil: Process.Kill
	WaitDelay time.Duration // bounds the time from then, or from its end, until Wait returns

	Process      *Process      // once started
	ProcessState *ProcessState // once Wait has returned

	ctx     context.Context
	started bool
	theirs  [3]*os.File    // ends of pipes for the command's streams, made by the Pipe methods
	closers []io.Closer    // our ends, closed by Wait
	copies  []func() error // between pipes and Stdin, Stdout, Stderr
	copied  chan error
	kill    chan struct{} // closed when the context's end has been dealt with
	killErr error
}

// Command returns a command that runs name with the arguments.
func Command(name string, arg ...string) *Cmd {
	return &Cmd{Path: name, Args: append([]string{name}, arg...)}
}

// CommandContext is Command; the end of ctx calls Cancel.
func CommandContext(ctx context.Context, name string, arg ...string) *Cmd {
	if ctx == nil {
		panic("nil Context")
	}
	c := Command(name, arg...)
	c.ctx = ctx
	return c
}

// String returns the command for people.
func (c *Cmd) String() string {
	return strings.Join(append([]string{c.Path}, c.Args[min(1, len(c.Args)):]...), " ")
}

// Environ returns the environment the command is given: of a variable that is set
// twice the last value, and PWD as Dir has it.
func (c *Cmd) Environ() []string {
	return (&osexec.Cmd{Env: c.Env, Dir: c.Dir}).Environ()
}

// Run starts the command and waits for its end.
func (c *Cmd) Run() error {
	if err := c.Start(); err != nil {
		return err
	}
	return c.Wait()
}

// Output runs the command and returns what it writes to stdout.
func (c *Cmd) Output() ([]byte, error) {
	if c.Stdout != nil || c.theirs[1] != nil {
		return nil, errors.New("exec: Stdout already set")
	}
	var out, said bytes.Buffer
	c.Stdout = &out
	keep := c.Stderr == nil && c.theirs[2] == nil
	if keep {
		c.Stderr = &said
	}
	err := c.Run()
	var e *ExitError
	if keep && errors.As(err, &e) {
		e.Stderr = said.Bytes()
	}
	return out.Bytes(), err
}

// CombinedOutput runs the command and returns what it writes to stdout and stderr, in
// the order in which it does.
func (c *Cmd) CombinedOutput() ([]byte, error) {
	if c.Stdout != nil || c.theirs[1] != nil {
		return nil, errors.New("exec: Stdout already set")
	}
	if c.Stderr != nil || c.theirs[2] != nil {
		return nil, errors.New("exec: Stderr already set")
	}
	var b bytes.Buffer
	c.Stdout, c.Stderr = &b, &b
	err := c.Run()
	return b.Bytes(), err
}

// userPipe is a pipe that the caller asks for.
func (c *Cmd) userPipe(fd int, set bool) (*os.File, error) {
	switch {
	case set || c.theirs[fd] != nil:
		return nil, fmt.Errorf("exec: %s already set", [3]string{"Stdin", "Stdout", "Stderr"}[fd])
	case c.started:
		return nil, errors.New("exec: pipe requested after the command started")
	}
	return c.pipe(fd)
}

// pipe makes a pipe of which one end is for the command's stream.
func (c *Cmd) pipe(fd int) (ours *os.File, err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	ours, c.theirs[fd] = r, w
	if fd == 0 {
		ours, c.theirs[fd] = w, r
	}
	c.closers = append(c.closers, ours)
	return ours, nil
}

// StdinPipe returns a pipe to the command's stdin. Wait closes it; who has the command
// read to its end closes it before.
func (c *Cmd) StdinPipe() (io.WriteCloser, error) { return c.userPipe(0, c.Stdin != nil) }

// StdoutPipe returns a pipe from the command's stdout. Wait closes it: read all of it
// before.
func (c *Cmd) StdoutPipe() (io.ReadCloser, error) { return c.userPipe(1, c.Stdout != nil) }

// StderrPipe is StdoutPipe for stderr.
func (c *Cmd) StderrPipe() (io.ReadCloser, error) { return c.userPipe(2, c.Stderr != nil) }

// Start starts the command; when it returns nil the program runs on its node.
func (c *Cmd) Start() (err error) {
	if c.started {
		return errors.New("exec: already started")
	}
	c.started = true
	ctx := c.ctx
	if ctx == nil {
		ctx = context.Background()
	}
	defer func() {
		if err != nil {
			for _, f := range c.theirs {
				if f != nil {
					f.Close()
				}
			}
			c.closeAll()
		}
	}()
	if len(c.Args) == 0 {
		c.Args = []string{c.Path}
	}
	a, err := c.ask()
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	call, err := frontend.Begin(ctx, a)
	switch {
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return c.failed(err)
	}
	stop := context.AfterFunc(ctx, call.Close) // the daemon ends what has no caller
	ev, err := call.Next()
	switch {
	case err != nil:
		err = c.failed(err)
	case ev.Ended:
		err = c.refused(ev)
	}
	if !stop() && ctx.Err() != nil {
		err = ctx.Err()
	}
	if err != nil {
		call.Close()
		call.Streams.Close()
		return err
	}
	c.Process = &Process{Job: ev.Job, Node: ids.Node(ev.Node).String(), call: call, done: make(chan struct{})}
	go c.Process.carry(c.theirs)
	c.copied = make(chan error, len(c.copies))
	for _, f := range c.copies {
		go func() { c.copied <- f() }()
	}
	go c.Process.hear()
	if c.ctx != nil {
		c.kill = make(chan struct{})
		go c.watch()
	}
	return nil
}

// ask is what the daemon is asked, with the streams made ready.
func (c *Cmd) ask() (*jobapi.Ask, error) {
	a := &jobapi.Ask{On: c.On, NotOn: c.NotOn, Root: c.Root, Name: c.Name, Timeout: int64(c.Timeout)}
	p := &a.Program
	if err := frontend.Surroundings(p); err != nil {
		return nil, err
	}
	if c.Dir != "" {
		dir, err := filepath.Abs(c.Dir)
		if err != nil {
			return nil, err
		}
		p.Cwd, p.CwdGone = []byte(dir), false
	}
	for _, s := range c.Args {
		p.Argv = append(p.Argv, []byte(s))
	}
	if c.Path != c.Args[0] {
		p.Path = []byte(c.Path)
	}
	for _, s := range c.Environ() {
		p.Env = append(p.Env, []byte(s))
		key, value, _ := strings.Cut(s, "=")
		if own, ok := os.LookupEnv(key); !ok || own != value {
			a.SetEnv = append(a.SetEnv, s)
		}
	}
	if c.Stdin != nil && c.theirs[0] == nil {
		w, err := c.pipe(0)
		if err != nil {
			return nil, err
		}
		from := c.Stdin
		f, isFile := from.(*os.File)
		if isFile {
			if from, err = c.inherit(f, w); err != nil {
				return nil, err
			}
		}
		in := func() error {
			_, err := io.Copy(w, from)
			if errors.Is(err, syscall.EPIPE) || errors.Is(err, os.ErrClosed) {
				err = nil // it did not read all
			}
			w.Close() // the end of its input
			return err
		}
		if isFile {
			// Wait does not wait for it: another reader may have taken what was there.
			c.copies = append(c.copies, func() error { go in(); return nil })
		} else {
			c.copies = append(c.copies, in)
		}
	}
	for i, w := range []io.Writer{1: c.Stdout, 2: c.Stderr} {
		if w == nil || c.theirs[i] != nil || i == 2 && same(c.Stdout, c.Stderr) {
			continue
		}
		r, err := c.pipe(i)
		if err != nil {
			return nil, err
		}
		c.copies = append(c.copies, func() error {
			_, err := io.Copy(w, r)
			r.Close() // its writer meets a pipe without a reader
			return err
		})
	}
	for i, f := range c.theirs {
		p.Stdio[i] = jobapi.Null
		if f != nil {
			p.Stdio[i] = jobapi.Pipe
		}
	}
	if c.theirs[2] == nil && c.Stderr != nil {
		p.Stdio[2] = jobapi.Same
	}
	return a, nil
}

// inherit returns what a file has for the command, which reads it as if it were its own:
// the caller may close it, and what comes when nobody reads from the pipe to any more is
// left for others.
func (c *Cmd) inherit(f, to *os.File) (io.Reader, error) {
	rc, err := f.SyscallConn()
	if err != nil {
		return nil, err
	}
	fd := -1
	if cerr := rc.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) }); cerr != nil || err != nil {
		return nil, errors.Join(cerr, err)
	}
	own := os.NewFile(uintptr(fd), f.Name())
	c.closers = append(c.closers, own)
	return &inherited{own, to}, nil
}

type inherited struct{ f, to *os.File }

func (i *inherited) Read(p []byte) (int, error) {
	from, err1 := i.f.SyscallConn()
	to, err2 := i.to.SyscallConn()
	if err := errors.Join(err1, err2); err != nil {
		return 0, err
	}
	fds := []unix.PollFd{{Events: unix.POLLIN}, {}} // a pipe without a reader says so unasked
	var err error
	err1 = from.Control(func(fd uintptr) {
		fds[0].Fd = int32(fd)
		err2 = to.Control(func(fd uintptr) {
			fds[1].Fd = int32(fd)
			for err = unix.EINTR; err == unix.EINTR; {
				_, err = unix.Poll(fds, -1)
			}
		})
	})
	if err := errors.Join(err1, err2, err); err != nil {
		return 0, err
	}
	if fds[1].Revents != 0 {
		return 0, io.EOF
	}
	return i.f.Read(p)
}

// same reports whether two writers are one, as far as they can be compared.
func same(a, b io.Writer) bool {
	defer func() { recover() }()
	return a != nil && a == b
}

// failed is an error of Unum's.
func (c *Cmd) failed(err error) error { return &Error{Name: c.Path, Err: failure{err}} }

// failure is ErrFailed with the reason, which keeps its place in the chain.
type failure struct{ error }

func (f failure) Unwrap() []error { return []error{ErrFailed, f.error} }

// refused is why a command was not started.
func (c *Cmd) refused(ev jobapi.Event) error {
	switch ev.Code {
	case jobapi.CodeNotFound:
		return &Error{Name: c.Path, Err: ErrNotFound}
	case jobapi.CodeNotExecutable:
		return &Error{Name: c.Path, Err: errors.New(strings.TrimPrefix(ev.Text, c.Args[0]+": "))}
	}
	return c.failed(errors.New(ev.Text))
}

// watch waits for the end of the context or of the command.
func (c *Cmd) watch() {
	defer close(c.kill)
	select {
	case <-c.Process.done:
		return
	case <-c.ctx.Done():
	}
	cancel := c.Cancel
	if cancel == nil {
		cancel = c.Process.Kill
	}
	switch err := cancel(); {
	case err == nil:
		c.killErr = c.ctx.Err()
	case !errors.Is(err, os.ErrProcessDone):
		c.killErr = fmt.Errorf("exec: canceling Cmd: %w", err)
	}
	if c.WaitDelay == 0 {
		return
	}
	t := time.NewTimer(c.WaitDelay)
	defer t.Stop()
	select {
	case <-c.Process.done:
	case <-t.C:
		c.Process.call.Close() // the daemon kills what has no caller
	}
}

// Wait waits for the end of a command that Start has started, and of its output.
func (c *Cmd) Wait() error {
	if c.Process == nil {
		return errors.New("exec: not started")
	}
	if c.ProcessState != nil {
		return errors.New("exec: Wait was already called")
	}
	p := c.Process
	<-p.done
	ev, err := p.end, p.err
	if err != nil {
		ev.Code = jobapi.CodeFailed
	}
	c.ProcessState = &ProcessState{job: p.Job, node: p.Node, code: ev.Code, signal: syscall.Signal(ev.Signal)}
	switch {
	case err != nil:
		err = c.failed(err)
	case ev.Code == jobapi.CodeFailed && ev.Text != "":
		err = c.failed(errors.New(ev.Text))
	case ev.Code != 0:
		err = &ExitError{ProcessState: c.ProcessState}
	}
	if c.kill != nil {
		<-c.kill
		if err == nil || errors.Is(err, ErrFailed) && c.killErr != nil {
			err = c.killErr
		}
	}
	if cerr := c.awaitCopies(); err == nil {
		err = cerr
	}
	c.closeAll()
	return err
}

// awaitCopies waits until all that the command wrote is where it belongs, and what
// reads Stdin has seen that nobody wants more.
func (c *Cmd) awaitCopies() (err error) {
	var late <-chan time.Time
	if c.WaitDelay != 0 {
		t := time.NewTimer(c.WaitDelay)
		defer t.Stop()
		late = t.C
	}
	for range c.copies {
		select {
		case cerr := <-c.copied:
			if err == nil {
				err = cerr
			}
		case <-late:
			c.closeAll()
			return ErrWaitDelay
		}
	}
	return err
}

func (c *Cmd) closeAll() {
	for _, f := range c.closers {
		f.Close()
	}
}

// Process is a command that was started.
type Process struct {
	Job  uint64 // its number, as in unum ps
	Node string // that runs it

	call *frontend.Call
	done chan struct{} // closed when it has ended
	end  jobapi.Event  // how; err: nobody knows
	err  error
}

func (p *Process) hear() {
	for p.err == nil && !p.end.Ended {
		p.end, p.err = p.call.Next()
	}
	close(p.done)
	p.call.Close()
}

// carry carries the command's streams between the daemon and the ends of pipes.
func (p *Process) carry(files [3]*os.File) {
	var wg sync.WaitGroup
	for fd, f := range files {
		if f == nil {
			continue
		}
		r := p.call.Streams.Rings[fd]
		wg.Go(func() {
			if fd == 0 {
				go func() { // who writes to it is told at once that nobody reads
					select {
					case <-r.Gone():
					case <-p.done:
					}
					f.SetReadDeadline(time.Unix(1, 0))
				}()
				r.Fill(f)
			} else {
				r.Drain(f)
			}
			f.Close()
		})
	}
	wg.Wait()
	<-p.done
	p.call.Streams.Close()
}

// Signal sends a signal to the command's process group.
func (p *Process) Signal(sig os.Signal) error {
	s, ok := sig.(syscall.Signal)
	if !ok {
		return errors.New("exec: unsupported signal type")
	}
	select {
	case <-p.done:
		return os.ErrProcessDone
	default:
		p.call.Tell(jobapi.Tell{Signal: int(s)})
		return nil
	}
}

// Kill ends the command at once.
func (p *Process) Kill() error { return p.Signal(syscall.SIGKILL) }

// ProcessState is how a command ended.
type ProcessState struct {
	job    uint64
	node   string
	code   int
	signal syscall.Signal
}

// Job returns the number the command had in unum ps.
func (s *ProcessState) Job() uint64 { return s.job }

// Node returns the node that ran it.
func (s *ProcessState) Node() string { return s.node }

// Exited reports whether the command ended by itself, not by a signal.
func (s *ProcessState) Exited() bool { return s.signal == 0 }

// Success reports whether it ended with code 0.
func (s *ProcessState) Success() bool { return s.code == 0 }

// ExitCode returns its code, -1 if a signal ended it.
func (s *ProcessState) ExitCode() int {
	if s.signal != 0 {
		return -1
	}
	return s.code
}

// Signal returns the signal that ended it, 0 if none did.
func (s *ProcessState) Signal() syscall.Signal { return s.signal }

// String returns the state for people.
func (s *ProcessState) String() string {
	if s.signal != 0 {
		return "signal: " + s.signal.String()
	}
	return fmt.Sprintf("exit status %d", s.code)
}

// ExitError is what Wait returns for a command that failed.
type ExitError struct {
	*ProcessState
	Stderr []byte // what it said, if Output was called and Stderr was nil
}

func (e *ExitError) Error() string { return e.ProcessState.String() }
