package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// nodeOrThis is the node that arguments name, or this one.
func nodeOrThis(args []string) string {
	if len(args) == 0 {
		return "."
	}
	return args[0]
}

// hearAll calls f with each message of a stream, until its end.
func hearAll[M any](recv func() (M, error), f func(M)) error {
	for {
		m, err := recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		f(m)
	}
}

func drainCommand() *cobra.Command {
	var timeout units.Duration
	var kill bool
	cmd := &cobra.Command{Use: "drain [NODE]", Short: "Move all jobs off a node and stop placing new ones there", Args: cobra.MaximumNArgs(1),
		Long: `Move all jobs off a node (by default this one), and place no new jobs there until
unum undrain, even after a restart. The node still stores files and votes, and root can still
run commands there with unum run --on. The command needs root.

If a job stays on the node, the command prints the reason and waits for it to end. These jobs stay:

  - Jobs that cannot migrate.
  - Jobs that depend on the node's files: they have used a local file other than software and
    their own temporary files, or have a local working directory other than /. Without --movable,
    so do Slurm and PBS scripts, and jobs whose user owns local files. Only unum migrate moves them.
  - Jobs that may be waiting for clients on a port. unum migrate and --kill move them anyway.
  - Jobs that root started with --on from a directory outside /unum. Only unum migrate moves them.
  - Jobs whose result a move may change (see unum why), even with --kill.

The command also names and waits for the jobs on other nodes that use this node's files, after an
automatic move or with --root home. A job that the command moves sees its new node's files, and can
fail if it later opens one that exists only on the drained node.

With --kill, the remaining jobs get TERM, and KILL ten seconds later. This happens when --timeout
expires or, by default, once all movable jobs have moved. Jobs started with --restart and
tasks of unum each are killed immediately and restart elsewhere.

Exit code: 0 if no job is left, 1 if jobs remain at the timeout, 125 if Unum failed.
The node stays drained in every case, including Ctrl-C.`,
		Example: "  sudo unum drain n3   # waits for jobs that cannot move\n  sudo unum drain --timeout 10m --kill   # this node, within ten minutes\n  sudo unum undrain n3",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			own, _ := strconv.ParseUint(os.Getenv("UNUM_JOB"), 10, 64) // 0: it is in none
			marked, left := false, false
			err := cmdenv.Connect(ctx, func(c *api.Client) error {
				s, err := c.Node.Drain(ctx, &api.DrainRequest{Node: nodeOrThis(args), Timeout: durationpb.New(time.Duration(timeout)), Kill: kill, Spare: own})
				if err != nil {
					return err
				}
				return hearAll(s.Recv, func(m *api.DrainResponse) {
					marked, left = true, len(m.Left) > 0
					fmt.Println(m.Text)
				})
			})
			if ctx.Err() != nil && marked {
				fmt.Fprintln(os.Stderr, "unum: interrupted: the node still takes no jobs; unum drain continues the drain, unum undrain cancels it")
			}
			if err == nil && left {
				return cmdenv.Code(1)
			}
			return err
		}}
	cmd.Flags().Var(&timeout, "timeout", "how long to move jobs and wait for them; 0 means no limit")
	cmd.Flags().BoolVar(&kill, "kill", false, "kill the jobs that remain")
	return cmd
}

func undrainCommand() *cobra.Command {
	return &cobra.Command{Use: "undrain [NODE]", Short: "Let a drained node accept jobs again", Args: cobra.MaximumNArgs(1),
		Long:    "Let a drained node (by default this one) accept jobs again. Jobs that have left it stay\nwhere they are, unless unum balance moves them. The command needs root.",
		Example: "  sudo unum undrain n3\n  sudo unum undrain",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Node.Undrain(ctx, &api.UndrainRequest{Node: nodeOrThis(args)})
				if err == nil && r.WasDrained {
					fmt.Printf("%v takes jobs again\n", ids.Node(r.Node))
				} else if err == nil {
					fmt.Printf("%v was not drained\n", ids.Node(r.Node))
				}
				return err
			})
		}}
}
