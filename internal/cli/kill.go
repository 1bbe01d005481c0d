package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sys/signals"
)

func killCommand() *cobra.Command {
	var sig string
	var pids []string // not one string, of which a repeated flag would silently keep the last
	cmd := &cobra.Command{Use: "kill ID...", Short: "Send a signal to jobs, or cancel submitted ones",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(pids) == 0 {
				return cobra.MinimumNArgs(1)(cmd, args)
			}
			return nil
		},
		Long: `Send a signal to the process group of each job. TERM and KILL cancel a job of unum submit,
whether it waits or runs; INT, HUP and QUIT cancel it if it does not run. An ID can also be a whole
array, one task of an array as in 12_3, or with TERM several tasks as in 12_[4-9].

With --pid, signal one process of one of your jobs, on any node. The PID is the one that the job
sees, as in its PID file. The job's ID is needed only if several jobs have that PID.`,
		Example: "  unum kill 41\n  unum kill -INT 41 42\n  unum kill -9 41\n  unum kill 12_3 '12_[50-100]'\n  unum kill -HUP --pid $(cat server.pid)",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(pids) > 1 || len(pids) == 1 && len(args) > 1 {
				return refuse(cmd, "--pid takes one PID, and at most one job")
			} else if len(pids) == 1 {
				return cmdenv.Exit(runKillProcess(cmd.Context(), socket.Path(), os.Stderr, sig, pids[0], args))
			}
			return cmdenv.Exit(runKill(cmd.Context(), socket.Path(), os.Stderr, sig, args))
		}}
	cmd.Flags().StringVarP(&sig, "signal", "s", "TERM", "the signal, by name or number; -INT and -2 also work")
	cmd.Flags().StringArrayVar(&pids, "pid", nil, "signal only the process with this `PID`")
	return cmd
}

// signalFlag returns the arguments of unum with a signal that is said to kill as kill(1)
// has it, -9 or -KILL, as a flag's value: flags of their own they cannot be.
func signalFlag(args []string) []string {
	if len(args) < 2 || args[0] != "kill" || !strings.HasPrefix(args[1], "-") {
		return args
	}
	if _, err := signals.Parse(args[1][1:]); err != nil {
		return args
	}
	args = slices.Clone(args)
	args[1] = "--signal=" + args[1][1:]
	return args
}

// runKill is `unum kill [-s SIG] JOB...`: it signals each job's process group. Its
// code is 1 when at least one could not be signalled, 125 when one's node was silent.
func runKill(ctx context.Context, sock string, errOut io.Writer, signal string, jobs []string) int {
	sig, err := signals.Parse(signal)
	if err != nil {
		return fail(errOut, "kill", err)
	}
	return forEachJob(ctx, sock, errOut, "kill", jobs, func(ctx context.Context, c *api.Client, ref queueview.Ref) error {
		if ref.Several() && sig == int(syscall.SIGTERM) {
			return changeQueued(ctx, c, api.ChangeQueueRequest_CANCEL, ref)
		}
		id, err := ref.Resolve(queueLister(ctx, c))
		if err == nil {
			_, err = c.Jobs.Kill(ctx, &api.KillRequest{Job: id, Signal: int32(sig)})
		}
		if e, ok := errors.AsType[*errs.Error](err); ok && e.Class == errs.NotFound && e.Remedy != "" && ref.Indexes == nil {
			e.Remedy += "; for a process, unum kill --pid " + ref.String()
		}
		return err
	})
}
