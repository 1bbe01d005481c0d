package criu

import (
	"bytes"
	"context"
	_ "embed"
	"io"
	"os/exec"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// installScript does the work, so that scripts/deps can do it too before anything is built.
//
//go:embed install.sh
var installScript string

const (
	// installTime bounds an installation: some 20 MB over a slow line.
	installTime = 10 * time.Minute
	// tidyTime is what an installation that is given up has to remove its files.
	tidyTime = 5 * time.Second
)

// Install makes the copy in Private, unless a good one is there, from Debian's signed
// packages at the mirror that the machine uses; the machine's own packages and apt's state
// stay as they are. It needs root, and tells out what it does. The copy appears whole or not
// at all, and of two at once the second waits. The error is of class NotSupported on a
// machine where it cannot be done.
func Install(ctx context.Context, out io.Writer) error { return install(ctx, Private, out) }

// Copy is like Install, but copies an installed CRIU and its libraries. It needs neither Debian nor a network.
func (t Tool) Copy(ctx context.Context, out io.Writer) error {
	return install(ctx, Private, out, t.Argv[0])
}

func install(ctx context.Context, dir string, out io.Writer, from ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, installTime, errs.E(errs.Timeout, "install", "CRIU", "not finished after %v", installTime))
	defer cancel()
	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-c", installScript, "install.sh", dir}, from...)...)
	cmd.Stdout, cmd.Stderr = out, &complaints
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that apt ends with it
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = tidyTime
	err := cmd.Run()
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	said := bytes.TrimSpace(complaints.Bytes())
	if len(said) == 0 {
		return errs.Wrap(err, "install", "CRIU")
	}
	last := bytes.LastIndexByte(said, '\n') + 1
	out.Write(said[:last]) // what apt said; the error matters more than whether this arrives
	if cmd.ProcessState.ExitCode() == 3 {
		return errs.E(errs.NotSupported, "", "", "%s", said[last:])
	}
	return errs.E(errs.Unavailable, "install", "CRIU", "%s", said[last:])
}
