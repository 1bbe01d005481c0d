package console

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/kernel"
)

const (
	// maxCommands bounds the commands and the changes of applications that one session runs at a time.
	maxCommands = 4
	// maxReport bounds the output that is kept of a command, in bytes.
	maxReport = 64 << 10
	// commandGrace is how long an interrupted command may take to clean up.
	commandGrace = 2 * time.Second
)

// errCommand says that a command has failed, and that its output has the reason.
var errCommand = errs.E(errs.Invalid, "", "", "the command has failed")

var errTooManyCommands = errs.E(errs.Busy, "", "", "%d of your changes are still in progress", maxCommands)

// command runs a subcommand of unum as the session's user. It inherits no variable or file from the daemon.
func (r *request) command(ctx context.Context, input string, output io.Writer, args ...string) error {
	defer r.commands.Add(-1)
	if r.commands.Add(1) > maxCommands {
		return errTooManyCommands
	}
	stdin, err := memoryFile(input)
	if err != nil {
		return err
	}
	defer stdin.Close()
	cmd := exec.CommandContext(ctx, r.server.cfg.Program, args...)
	cmd.Args[0], cmd.Dir, cmd.Env = "unum", "/", r.environment()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, output, output
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, commandGrace
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if self := os.Geteuid(); self == 0 || self != int(r.cred.UID) {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: r.cred.UID, Gid: r.cred.GID, Groups: r.cred.Groups}
	}
	ended := make(chan error)
	go func() { ended <- r.execute(cmd) }()
	return <-ended
}

// execute runs cmd from a thread that ends with the calling goroutine.
func (r *request) execute(cmd *exec.Cmd) error {
	runtime.LockOSThread() // Pdeathsig and the umask follow the thread
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	unix.Umask(0o022) // the daemon has none
	// The daemon may itself have inherited descriptors.
	if err := kernel.CloseOnExecFrom(3); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return errs.Wrap(err, "run unum as", r.account.Name)
	}
	// A Compose file can expand without bound, so the command must lose the daemon's priorities. It may have ended already.
	unix.Setpriority(unix.PRIO_PGRP, cmd.Process.Pid, 0)
	os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte("1000"), 0)
	err := cmd.Wait()
	if cmd.ProcessState.ExitCode() > 0 {
		return errCommand
	}
	return errs.Wrap(err, "run", "unum "+cmd.Args[1])
}

func (r *request) environment() []string {
	env := []string{"PATH=/usr/local/bin:/usr/bin:/bin", "UNUM_SOCKET=" + r.server.cfg.Socket, "UNUM_EXE=" + r.server.cfg.Program}
	if u, err := passwd.ByUID(r.cred.UID); err == nil { // the home directory holds the logins to registries
		env = append(env, "HOME="+u.HomeDir, "USER="+u.Username)
	}
	return env
}

// memoryFile returns a file that, unlike a pipe, another user's process can open as /dev/stdin.
func memoryFile(text string) (*os.File, error) {
	fd, err := unix.MemfdCreate("input", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), "input")
	if _, err := f.WriteAt([]byte(text), 0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// report keeps the beginning of a command's output.
type report []byte

func (r *report) Write(p []byte) (int, error) {
	*r = append(*r, p[:min(len(p), maxReport-len(*r))]...)
	return len(p), nil
}

// run turns a command's messages into an error, or into the warnings of the outcome done.
func (r *request) run(done, input string, args ...string) (any, error) {
	const prefix = "unum: "
	var said report
	err := r.command(r.ctx, input, &said, args...)
	if err == errCommand && len(said) > 0 {
		return nil, errs.E(errs.Invalid, "", "", "%s", strings.TrimPrefix(strings.TrimSpace(string(said)), prefix))
	}
	result := outcome{Text: done}
	for line := range strings.SplitSeq(string(said), "\n") {
		if warning, ok := strings.CutPrefix(line, prefix); ok {
			result.Warnings = append(result.Warnings, warning)
		}
	}
	return result, err
}

// relayCommand sends a command's output to the page, line by line.
func (r *request) relayCommand(input string, args ...string) {
	ctx, cancel := context.WithCancel(r.ctx)
	from, to := io.Pipe()
	go func() { to.CloseWithError(r.command(ctx, input, to, args...)) }()
	lines := bufio.NewReader(from)
	relay(r, func() (*outcome, error) {
		line, err := lines.ReadSlice('\n')
		if len(line) > 0 {
			err = nil // the pipe repeats it
		}
		return &outcome{Text: string(line)}, err
	}, func(o *outcome) any { return o })
	cancel()
	io.Copy(io.Discard, from) // until the command has ended
}
