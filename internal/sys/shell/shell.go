// Package shell runs an administrator's shell command from the daemon.
package shell

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"os/user"
	"strings"
	"syscall"
	"time"
)

const (
	// keptOutput is how many bytes of a command's output are returned.
	keptOutput = 1024
	// pipeWait is how long a command's background processes may keep its output open.
	pipeWait = 250 * time.Millisecond
)

// head keeps the first bytes that are written to it, up to its capacity.
type head []byte

func (h *head) Write(b []byte) (int, error) {
	*h = append(*h, b[:min(len(b), cap(*h)-len(*h))]...)
	return len(b), nil
}

// Run runs a command with additional variables, and returns the beginning of its output. When ctx ends, it kills the
// command's process group.
func Run(ctx context.Context, command, input string, env ...string) (output string, err error) {
	out := make(head, 0, keptOutput)
	err = run(ctx, command, func(cmd *exec.Cmd) {
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), &out, &out
		if input != "" {
			cmd.Stdin = strings.NewReader(input)
		}
	})
	return string(out), err
}

// Secret runs a command that prints a secret, and returns at most limit bytes of it, apart from its error messages.
// The command gets no terminal and few variables, so that it behaves in an administrator's shell as it will at boot.
func Secret(ctx context.Context, command string, limit int) (secret []byte, messages string, err error) {
	out, errOut := make(head, 0, limit), make(head, 0, keptOutput)
	err = run(ctx, command, func(cmd *exec.Cmd) {
		cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
		if u, err := user.Current(); err == nil {
			cmd.Env = append(cmd.Env, "HOME="+u.HomeDir)
		}
		cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &out, &errOut, &syscall.SysProcAttr{Setsid: true}
	})
	return out, string(errOut), err
}

func run(ctx context.Context, command string, prepare func(*exec.Cmd)) error {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", "umask 022\n"+command) // the daemon's is 0
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = "/", &syscall.SysProcAttr{Setpgid: true}, pipeWait
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	prepare(cmd)
	if err := cmd.Run(); !errors.Is(err, exec.ErrWaitDelay) {
		return err
	}
	return nil
}
