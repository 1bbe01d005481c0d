package power

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/shell"
)

// leastSleep is the shortest suspend that is told from the time between two readings of the clocks.
const leastSleep = 500 * time.Millisecond

// runSetting runs an administrator's command. Its output goes only to the log, because all users may see the error.
func runSetting(ctx context.Context, log *slog.Logger, setting, command string, env ...string) error {
	out, err := shell.Run(ctx, command, "", env...)
	if err == nil {
		return nil
	}
	if len(out) > 0 {
		log.Warn("output of a failed command", "setting", setting, "output", out)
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
	go func() { ended <- runSetting(ctx, log, "suspend-command", command) }()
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
