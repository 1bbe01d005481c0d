package step

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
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
}

// member leads a process group of its own, so that a signal reaches its children too.
type member struct {
	cmd   *exec.Cmd
	name  string // for messages; "": a front end, whose part reports its own failures
	reads bool   // it gets this process's input
	lines []*lineWriter

	running bool
	err     error // of its start or its end
}

func newGroup(o *Options, tasks int) *group {
	return &group{Options: o, tasks: tasks, stdout: os.Stdout, stderr: os.Stderr, files: map[string]*os.File{}}
}

func (g *group) add(m *member, stdout, stderr *os.File, label string) {
	writer := func(f *os.File) io.Writer {
		if label == "" && (g.tasks == 1 || g.Unbuffered || f != g.stdout && f != g.stderr) {
			return f
		}
		m.lines = append(m.lines, &lineWriter{mu: &g.writing, file: f, label: label})
		return m.lines[len(m.lines)-1]
	}
	m.cmd.Stdout = writer(stdout)
	if m.cmd.Stderr = m.cmd.Stdout; stderr != stdout {
		m.cmd.Stderr = writer(stderr)
	}
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	g.members = append(g.members, m)
}

// run starts the members, waits for them and returns the highest exit code. A limit of 0 means none.
func (g *group) run(signals <-chan os.Signal, limit time.Duration) (highest int) {
	if err := g.connectInput(); err != nil {
		complain("%v", err)
		return jobapi.CodeFailed
	}
	private, stop := unshared(signals)
	defer stop()
	ended, running, killed := make(chan *member), 0, false
	kill := func() {
		killed = true
		g.signal(syscall.SIGKILL)
	}
	for _, m := range g.members {
		if m.err = m.cmd.Start(); m.err != nil { // the others might wait for this task for ever
			highest = m.report()
			kill()
			break
		}
		m.running, running = true, running+1
		go func() {
			m.wait()
			ended <- m
		}()
	}
	var ticks <-chan time.Time // those that a frozen job misses are dropped, so its pause does not count
	if limit > 0 {
		ticks = time.Tick(min(limit, limitTick))
	}
	for left := limit; running > 0; {
		select {
		case s := <-private:
			g.signal(s)
		case <-ticks:
			if left -= limitTick; left > 0 {
				break
			}
			ticks = nil
			complain("the step has reached its time limit of %v", limit)
			highest = max(highest, jobapi.CodeSignal+int(syscall.SIGKILL))
			kill()
		case m := <-ended:
			if m.running, running = false, running-1; killed { // its exit code would hide the cause
				break
			}
			if highest = max(highest, m.report()); highest > 0 && g.KillOnFailure {
				kill()
			}
		}
	}
	return highest
}

// limitTick is the resolution of a step's time limit.
const limitTick = time.Second

func (g *group) signal(s syscall.Signal) {
	for _, m := range g.members {
		if m.running {
			syscall.Kill(-m.cmd.Process.Pid, s) // it may have just ended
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

// report explains a member's failure, and returns its exit code as a shell would.
func (m *member) report() int {
	if m.err == nil {
		return 0
	}
	code, text := jobapi.CodeFailed, m.err.Error()
	exit, exited := errors.AsType[*exec.ExitError](m.err)
	switch {
	case exited:
		code, text = exit.ExitCode(), fmt.Sprintf("Exited with exit code %d", exit.ExitCode())
		if status := exit.Sys().(syscall.WaitStatus); status.Signaled() {
			code, text = jobapi.CodeSignal+int(status.Signal()), status.Signal().String()
		}
	case m.cmd.Process != nil: // its output could not be written
	case errors.Is(m.err, exec.ErrNotFound) || errors.Is(m.err, fs.ErrNotExist):
		code = jobapi.CodeNotFound
	default:
		code = jobapi.CodeNotExecutable
	}
	if m.name != "" {
		complain("%s: %s", m.name, text)
	} else if !exited {
		complain("%s", text)
	}
	return code
}

func complain(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "srun: error: "+format+"\n", args...)
}
