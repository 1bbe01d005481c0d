package power

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// keptOutput is how many bytes of a failed command's output are logged.
	keptOutput = 1024
	// leastSleep is the shortest suspend that is told from the time between two readings of the clocks.
	leastSleep = 500 * time.Millisecond
)

// head keeps the first bytes that are written to it.
type head []byte

func (h *head) Write(b []byte) (int, error) {
	*h = append(*h, b[:min(len(b), keptOutput-len(*h))]...)
	return len(b), nil
}

// shell runs an administrator's command. Its output goes only to the log, because all users may see the error.
func shell(ctx context.Context, log *slog.Logger, setting, command string, env ...string) error {
	var out head
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", "umask 022\n"+command) // the daemon's is 0
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", append(os.Environ(), env...), &out, &out
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, pollEvery
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	err := cmd.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if len(out) > 0 {
		log.Warn("output of a failed command", "setting", setting, "output", string(out))
	}
	return errs.E(errs.IO, "", "", "%s failed: %v", setting, err)
}

// suspend runs the command and returns when the machine has slept and woken. The command may end before or after that.
// A machine shows that it has slept by its clocks, and a container or lab node by SIGCONT.
func suspend(ctx context.Context, log *slog.Logger, command string, timeout time.Duration) error {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, unix.SIGCONT)
	defer signal.Stop(continued)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	boot, running, awake := clock.Now(), time.Now(), clock.Awake()
	ended := make(chan error, 1)
	go func() { ended <- shell(ctx, log, "suspend-command", command) }()
	for slept := false; ; {
		var err error
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err = <-ended:
			ended = nil
		case <-continued:
			slept = true
		case <-time.After(pollEvery):
		}
		slept = slept || clock.Now().Sub(boot)-time.Since(running) > leastSleep
		switch late := clock.Awake().Sub(awake) > timeout; {
		case slept && (ended == nil || late):
			return nil
		case err != nil:
			return err
		case late:
			return errs.E(errs.Timeout, "", "", "it still ran %v after suspend-command", timeout)
		}
	}
}
