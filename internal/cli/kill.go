package cli

import (
	"context"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sys/signals"
)

func killCommand() *cobra.Command {
	var sig string
	cmd := &cobra.Command{Use: "kill ID...", Short: "Send a signal to jobs", Example: "  unum kill 41\n  unum kill -INT 41 42\n  unum kill -9 41", Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(runKill(cmd.Context(), socket.Path(), os.Stderr, sig, args))
		}}
	cmd.Flags().StringVarP(&sig, "signal", "s", "TERM", "the signal, by name or number; -INT and -2 also work")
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
	code := 0
	err = withDaemon(ctx, sock, func(a *api.Client) error {
		for _, s := range jobs {
			id, err := parseJob(s)
			if err == nil {
				c, cancel := context.WithTimeout(ctx, askTimeout)
				_, err = a.Jobs.Kill(c, &api.KillRequest{Job: uint64(id), Signal: int32(sig)})
				cancel()
			}
			if err != nil {
				if n := fail(errOut, "kill", err); errs.Has(err, errs.Unavailable) {
					code = n
				}
				code = max(code, 1)
			}
		}
		return nil
	})
	if err != nil {
		return fail(errOut, "kill", err)
	}
	return code
}
