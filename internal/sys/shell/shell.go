// Package shell runs an administrator's shell command from the daemon.
package shell

import (
	"context"
	"errors"
	"os"
	"os/exec"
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

// head keeps the first bytes that are written to it.
type head []byte

func (h *head) Write(b []byte) (int, error) {
	*h = append(*h, b[:min(len(b), keptOutput-len(*h))]...)
	return len(b), nil
}

// Run runs a command with additional variables, and returns the beginning of its output. When ctx ends, it kills the
// command's process group.
func Run(ctx context.Context, command, input string, env ...string) (output string, err error) {
	var out head
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", "umask 022\n"+command) // the daemon's is 0
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", append(os.Environ(), env...), &out, &out
	if input != "" {
		cmd.Stdin = strings.NewReader(input)
	}
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, pipeWait
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err = cmd.Run(); errors.Is(err, exec.ErrWaitDelay) {
		err = nil
	}
	return string(out), err
}
