package step

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// group is the child processes of a step on this node: its tasks here, and a front end for each other node.
type group struct {
	*Options
	tasks          int // of the whole step
	stdout, stderr *os.File
	files          map[string]*os.File
	writing        sync.Mutex
	members        []*member

	meeting string // the name of the step's PMI servers, if it has any
	remote  bool   // srun is on another node
	aborts  chan abort

	lacksPMIx atomic.Bool // a task has printed openMPIComplaint

	forward func(syscall.Signal) bool // if set, it is asked to pass a signal on in place of the members
}

// member leads a process group of its own, so that a signal reaches its children too.
type member struct {
	cmd   *exec.Cmd
	name  string // for messages; "": a front end, whose part reports its own failures
	reads bool   // it gets this process's input
	lines []*lineWriter

	terminal bool // it has this process's terminal, and so stays in its process group

	joined atomic.Bool // it has initialized MPI and not finalized it

	running bool
	err     error // of its start or its end
}

func newGroup(o *Options, tasks int) *group {
	return &group{Options: o, tasks: tasks, stdout: os.Stdout, stderr: os.Stderr, files: map[string]*os.File{}, aborts: make(chan abort)}
}

func (g *group) add(m *member, stdout, stderr *os.File, label string) {
	writer := func(f *os.File) io.Writer {
		if m.terminal || label == "" && (g.tasks == 1 || g.Unbuffered || f != g.stdout && f != g.stderr) {
			return f
		}
		m.lines = append(m.lines, &lineWriter{mu: &g.writing, file: f, label: label, lacksPMIx: &g.lacksPMIx})
		return m.lines[len(m.lines)-1]
	}
	m.cmd.Stdout = writer(stdout)
	if m.cmd.Stderr = m.cmd.Stdout; stderr != stdout {
		m.cmd.Stderr = writer(stderr)
	}
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !m.terminal, Pdeathsig: syscall.SIGKILL}
	g.members = append(g.members, m)
}

// run starts the members, forwards signals to them and waits for them. A limit of 0 means none.
func (g *group) run(signals <-chan os.Signal, limit time.Duration) (o outcome) {
	if err := g.connectInput(); err != nil {
		complain("%v", err)
		return outcome{code: jobapi.CodeFailed}
	}
	ended, running, killed := make(chan *member), 0, false
	kill := func() {
		killed = true
		g.signal(syscall.SIGKILL)
	}
	for _, m := range g.members {
		if m.err = m.cmd.Start(); m.err != nil { // the others might wait for this task for ever
			o.note(m.report())
			kill()
			break
		}
		for _, f := range m.cmd.ExtraFiles {
			f.Close()
		}
		m.running, running = true, running+1
		go func() {
			m.wait()
			ended <- m
		}()
	}
	pass := func(sig syscall.Signal) {
		if g.forward == nil || !g.forward(sig) {
			g.signal(sig)
		}
	}
	var whole, rest, broken countdown
	for whole.start(limit); running > 0; {
		select {
		case s := <-signals:
			pass(s.(syscall.Signal))
		case <-whole.ticks:
			switch {
			case !whole.over() || killed:
			case o.timeout:
				o.note(codeKilled, true)
				kill()
			default:
				complain("the step has reached its time limit of %v", limit)
				o.note(codeTerminated, true) // also if the tasks then exit with 0
				o.timeout = true
				pass(syscall.SIGTERM)
				whole.start(gracePeriod)
			}
		case <-rest.ticks:
			if rest.over() && !killed {
				complain("the first task ended %v ago, so the others are killed", g.Wait)
				o.note(codeKilled, true)
				kill()
			}
		case <-broken.ticks:
			if broken.over() && !killed {
				complain("a task has failed without finalizing MPI, so the others are killed")
				kill()
			}
		case a := <-g.aborts:
			if !killed {
				complain("%s %v", a.m.name, a.err)
				o.note(a.code(), false)
				o.aborted = true
				g.announceAbort()
				kill()
			}
		case m := <-ended:
			if m.running, running = false, running-1; killed { // its exit code would hide the cause
				break
			}
			if o.note(m.report()); m.err != nil && g.KillOnFailure {
				kill()
			} else if m.err != nil && broken.ticks == nil && g.breaksMPI(m) {
				g.announceAbort()
				broken.start(gracePeriod)
			}
			if running == len(g.members)-1 {
				rest.start(g.Wait)
			}
		}
	}
	return o
}

const (
	codeTerminated = jobapi.CodeSignal + int(syscall.SIGTERM)
	codeKilled     = jobapi.CodeSignal + int(syscall.SIGKILL)
	// maxSignal is the highest that Linux has.
	maxSignal = 64
)

// limitTick is the resolution of a step's time limits.
const limitTick = time.Second

// countdown is a time limit. The ticks that a frozen job misses are dropped, so its pause does not count.
type countdown struct {
	ticks <-chan time.Time
	left  time.Duration
}

func (c *countdown) start(limit time.Duration) {
	if c.left = limit; limit > 0 {
		c.ticks = time.Tick(min(limit, limitTick))
	}
}

// over counts a tick.
func (c *countdown) over() bool {
	c.left -= limitTick
	return c.left <= 0
}

func (g *group) signal(s syscall.Signal) {
	for _, m := range g.members {
		switch { // a member may have just ended
		case !m.running:
		case !m.terminal:
			syscall.Kill(-m.cmd.Process.Pid, s)
		case s != syscall.SIGINT && s != syscall.SIGQUIT: // it has those from the terminal
			m.cmd.Process.Signal(s)
		}
	}
}

func (m *member) wait() {
	m.err = m.cmd.Wait()
	for _, w := range m.lines {
		if err := w.flush(); m.err == nil {
			m.err = err
		}
	}
}

// report explains a member's failure, and returns its exit code.
func (m *member) report() (code int, signaled bool) {
	if m.err == nil {
		return 0, false
	}
	code, text := jobapi.CodeFailed, m.err.Error()
	exit, exited := errors.AsType[*exec.ExitError](m.err)
	switch {
	case exited:
		code, text = exit.ExitCode(), fmt.Sprintf("Exited with exit code %d", exit.ExitCode())
		signaled = m.name == "" && code > jobapi.CodeSignal && code <= jobapi.CodeSignal+maxSignal // a part can tell only by its code
		if status := exit.Sys().(syscall.WaitStatus); status.Signaled() {
			code, text, signaled = jobapi.CodeSignal+int(status.Signal()), status.Signal().String(), true
		}
	case m.cmd.Process != nil: // its output could not be written
	case errors.Is(m.err, exec.ErrNotFound) || errors.Is(m.err, fs.ErrNotExist):
		code = int(syscall.ENOENT) // Slurm gives the error's number
	default:
		errno, _ := errors.AsType[syscall.Errno](m.err)
		code = int(cmp.Or(errno, syscall.EACCES))
	}
	if m.name != "" {
		complain("%s: %s", m.name, text)
	} else if !exited {
		complain("%s", text)
	}
	return code, signaled
}

func complain(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "srun: error: "+format+"\n", args...)
}
