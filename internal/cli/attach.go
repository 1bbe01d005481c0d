package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

func attachCommand() *cobra.Command {
	return &cobra.Command{Use: "attach ID", Short: "Follow a detached job as if it ran in the foreground", Args: cobra.ExactArgs(1),
		Long: `Follow a detached job: print its past and future output, and exit with its exit code, as
unum run would. The signals INT, TERM, HUP, QUIT, USR1 and USR2 are forwarded to the job.
Its input stays empty. To watch a job without forwarding signals, use unum logs -f.`,
		Example: "  id=$(unum run --detach make)\n  unum attach $id",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, heard := signals.Take(cmd.Context(), syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2) // they are the job's
			return cmdenv.Exit(runAttach(ctx, socket.Path(), os.Stdout, os.Stderr, heard, args[0]))
		}}
}

// runAttach is `unum attach JOB`: for a detached job what `unum run` is for another. It
// prints what the job has written and goes on writing, passes signals on to it, and
// returns its exit code.
func runAttach(ctx context.Context, sock string, out, errOut io.Writer, signals <-chan os.Signal, job string) int {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outages := watchOutages(ctx, sock, errOut, "attach", job)
	defer outages.stop()
	var interrupted atomic.Int32 // the exit code
	go func() {
		for {
			select {
			case s := <-signals:
				if n, ok := s.(syscall.Signal); ok && frontend.EndsWait(n) && outages.waiting.Load() {
					fmt.Fprintf(errOut, "unum: attach: stopped waiting; job %s did not get the signal, and may still run\n", job)
					interrupted.Store(jobapi.CodeSignal + int32(n))
					cancel()
				} else if ok {
					runKill(ctx, sock, errOut, strconv.Itoa(int(n)), []string{job})
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	code := printOutput(ctx, sock, out, errOut, "attach", true, job)
	if code == 0 {
		code, _ = await(ctx, sock, errOut, "attach", job)
	}
	return cmp.Or(int(interrupted.Load()), code)
}
