// Package exec runs commands on a Unum cluster. Its API follows os/exec, so a program
// that imports it instead runs each command on the node where it costs least.
//
//	out, err := exec.Command("./fit", "--seed", "7").Output()
//
// As with `unum run`, a command inherits this process's working directory, environment,
// user, groups, umask, resource limits and niceness. /unum is the same on every node.
// [Cmd.Root] selects the other files that the command sees: the executing node's, this
// machine's, or those of a directory or an image. The program is looked up in that root
// when the command starts, so this package has no LookPath.
//
// Besides the failures of os/exec, the cluster itself can fail. The error is then an
// *[Error] that wraps [ErrFailed], and the command may or may not have done its work.
// The failure of a command's node is reported within five seconds.
//
// This machine must be a storage or compute-only node. The package reaches its daemon
// through the socket named by UNUM_SOCKET, by default /run/unum/unum.sock.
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
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Error is returned by Start and Wait if a command was not started or its outcome is
// unknown. It is the same type as in os/exec.
type Error = osexec.Error

var (
	// ErrNotFound means that the program was not found on the executing node.
	ErrNotFound = osexec.ErrNotFound
	// ErrWaitDelay is returned by Wait if the command succeeded, but its output was still
	// open when WaitDelay expired.
	ErrWaitDelay = osexec.ErrWaitDelay
	// ErrFailed means that Unum failed, not the command: no node accepted the command, its
	// node became unresponsive, or its writes may be lost.
	ErrFailed = errors.New("unum failed")
)

// Cmd is a command that is being prepared or run. It cannot be reused after Run, Output
// or CombinedOutput. Fields shared with os/exec have the same meaning.
type Cmd struct {
	Path string   // program to run, looked up in the PATH of Env within the command's root
	Args []string // arguments, including the command name as Args[0]
	Env  []string // environment; nil means this process's
	Dir  string   // working directory; empty means this process's

	// Stdin is the standard input; nil means /dev/null. It may be read further than the
	// command consumes it, but not after the command has ended.
	Stdin  io.Reader
	Stdout io.Writer // standard output; nil means /dev/null
	Stderr io.Writer // standard error; nil means /dev/null

	// On names the node that runs the command, as listed by `unum nodes`. If it is empty,
	// Unum chooses the cheapest node.
	On string
	// NotOn lists nodes that Unum must not choose.
	NotOn []string
	// Root selects the files that the command sees, like `unum run --root`: "here" (the
	// executing node's), "home" (this machine's), a directory in /unum, or a tar or OCI
	// image file. If it is empty, Unum chooses as `unum run` does. An image's environment
	// overrides the variables in Env that have the same value as in this process.
	Root string
	// CPUs and Memory, in bytes, state what the command will use, like `unum run --cpus` and
	// `--mem`. They guide the choice of its node, and count against the user's limit.
	CPUs   float64
	Memory uint64
	// Name is the job's name in `unum ps --json`.
	Name string
	// Timeout limits the command's run time; zero means no limit. When it expires, the
	// command receives SIGTERM, and SIGKILL two seconds later. The exit code is then 124.
	Timeout time.Duration

	// Cancel is called when the context is done; nil means Process.Kill.
	Cancel func() error
	// WaitDelay limits how long Wait blocks after the context is done or the command has
	// exited; zero means no limit.
	WaitDelay time.Duration

	// Patience limits how long the command waits for an outage to pass; nil means the cluster's setting.
	Patience *time.Duration
	// Waiting, if set, is called from another goroutine when an outage has delayed the command for five seconds, with
	// what it waits for, and with "" when the delay is over. Nothing is written to Stderr. During such a delay, SIGINT,
	// SIGTERM, SIGQUIT and Kill give the command up: Wait returns, and the command is killed when contact returns.
	Waiting func(what string)

	Process      *Process      // set by Start
	ProcessState *ProcessState // set by Wait

	ctx     context.Context
	started bool
	theirs  [3]*os.File    // ends of pipes for the command's streams, made by the Pipe methods
	closers []io.Closer    // our ends, closed by Wait
	copies  []func() error // between pipes and Stdin, Stdout, Stderr
	copied  chan error
	kill    chan struct{} // closed when the context's end has been dealt with
	killErr error
}

// Command returns a Cmd that runs the named program with the given arguments.
func Command(name string, arg ...string) *Cmd {
	return &Cmd{Path: name, Args: append([]string{name}, arg...)}
}

// CommandContext is like [Command], but calls Cmd.Cancel if ctx is done before the
// command exits.
func CommandContext(ctx context.Context, name string, arg ...string) *Cmd {
	if ctx == nil {
		panic("nil Context")
	}
	c := Command(name, arg...)
	c.ctx = ctx
	return c
}

// String returns a human-readable description of the command.
func (c *Cmd) String() string {
	return strings.Join(append([]string{c.Path}, c.Args[min(1, len(c.Args)):]...), " ")
}

// Environ returns the environment that the command will receive. If a variable is set
// twice, the last value wins. As in os/exec, PWD follows Dir if Env is nil.
func (c *Cmd) Environ() []string {
	return (&osexec.Cmd{Env: c.Env, Dir: c.Dir}).Environ()
}

// Run starts the command and waits for it to finish.
func (c *Cmd) Run() error {
	if err := c.Start(); err != nil {
		return err
	}
	return c.Wait()
}

// Output runs the command and returns its standard output.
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

// CombinedOutput runs the command and returns its standard output and standard error,
// interleaved in the order in which they were written.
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

// StdinPipe returns a pipe to the command's standard input. Wait closes the pipe. If the
// command reads until end of file, the caller must close it first.
func (c *Cmd) StdinPipe() (io.WriteCloser, error) { return c.userPipe(0, c.Stdin != nil) }

// StdoutPipe returns a pipe from the command's standard output. Wait closes the pipe, so
// finish reading before calling Wait.
func (c *Cmd) StdoutPipe() (io.ReadCloser, error) { return c.userPipe(1, c.Stdout != nil) }

// StderrPipe is like [Cmd.StdoutPipe], but for standard error.
func (c *Cmd) StderrPipe() (io.ReadCloser, error) { return c.userPipe(2, c.Stderr != nil) }

// Start starts the command without waiting for it to finish. If Start returns nil, the
// program has started on its node.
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
	a := &jobapi.Ask{On: c.On, NotOn: c.NotOn, Root: c.Root, Name: c.Name, Timeout: int64(c.Timeout), CPUs: c.CPUs, Memory: c.Memory, Waiting: c.Waiting}
	if !(c.CPUs >= 0 && c.CPUs < jobapi.MaxCPUs) {
		return nil, fmt.Errorf("CPUs is %v: want 0 or more, and less than %d", c.CPUs, int(jobapi.MaxCPUs))
	}
	if c.Patience != nil {
		a.Patience = patience.Of(*c.Patience)
	}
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

// Wait waits for a started command to exit and for its output to be copied. It returns
// an *[ExitError] if the command fails, and an *[Error] that wraps [ErrFailed] if Unum fails.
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

// Process is a started command.
type Process struct {
	Job  uint64 // job ID, as shown by `unum ps`
	Node string // ID of the node on which the command started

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

// Kill sends SIGKILL to the command's process group.
func (p *Process) Kill() error { return p.Signal(syscall.SIGKILL) }

// ProcessState describes how a command ended.
type ProcessState struct {
	job    uint64
	node   string
	code   int
	signal syscall.Signal
}

// Job returns the command's job ID, as shown by `unum ps`.
func (s *ProcessState) Job() uint64 { return s.job }

// Node returns the ID of the node on which the command started.
func (s *ProcessState) Node() string { return s.node }

// Exited reports whether the command exited, rather than being killed by a signal.
func (s *ProcessState) Exited() bool { return s.signal == 0 }

// Success reports whether the command exited with code 0.
func (s *ProcessState) Success() bool { return s.code == 0 }

// ExitCode returns the command's exit code, or -1 if a signal killed it.
func (s *ProcessState) ExitCode() int {
	if s.signal != 0 {
		return -1
	}
	return s.code
}

// Signal returns the signal that killed the command, or 0 if there was none.
func (s *ProcessState) Signal() syscall.Signal { return s.signal }

// String returns a human-readable description of the state.
func (s *ProcessState) String() string {
	if s.signal != 0 {
		return "signal: " + s.signal.String()
	}
	return fmt.Sprintf("exit status %d", s.code)
}

// ExitError is returned by Wait if the command exits with a nonzero code or is killed by
// a signal.
type ExitError struct {
	*ProcessState
	Stderr []byte // standard error, if Output was called and Cmd.Stderr was nil
}

func (e *ExitError) Error() string { return e.ProcessState.String() }
