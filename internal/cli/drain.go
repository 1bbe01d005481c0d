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
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/node/config"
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
	var timeout config.Duration
	var kill bool
	cmd := &cobra.Command{Use: "drain [NODE]", Short: "Move all jobs off a node, and give it no more", Args: cobra.MaximumNArgs(1),
		Long: `Move all jobs off a node, this one if none is named, and give it no more until unum undrain,
also after a restart. It keeps its files and its votes, and root may still run commands there
with --on. That takes root.

Of a job that cannot move it is said why, and its end is waited for. So it is with one that
may miss its machine, as it serves at a port or works in a directory outside /unum; unum migrate
moves that all the same, and so does --kill. What root has started with --on outside /unum is
moved by unum migrate alone. Nothing shows that a job will later open a file of its machine.
Detached jobs on other nodes that have this one's files (--root home) are waited for too, and so
are jobs whose result a move may change (see unum why), even with --kill.

With --kill what is left after --timeout, or without one when all that can move has, gets
TERM, and KILL ten seconds later. Jobs with --restart, and tasks of unum each, are killed at
once and begin again elsewhere.

Exit code 0 when no job is left, 1 when the time is up and some are, 125 when Unum failed.
The node stays drained in any case, and after Ctrl-C.`,
		Example: "  sudo unum drain n3   # and wait for what cannot move\n  sudo unum drain --timeout 10m --kill   # this node, within ten minutes\n  sudo unum undrain n3",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			own, _ := strconv.ParseUint(os.Getenv("UNUM_JOB"), 10, 64) // 0: it is in none
			marked, left := false, false
			err := withDaemon(ctx, socket.Path(), func(c *api.Client) error {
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
				fmt.Fprintln(os.Stderr, "unum: interrupted: the node still takes no jobs; unum drain goes on, unum undrain ends that")
			}
			if err == nil && left {
				return coded(1)
			}
			return err
		}}
	cmd.Flags().Var(&timeout, "timeout", "for how long jobs are moved and waited for (default: without end)")
	cmd.Flags().BoolVar(&kill, "kill", false, "end the jobs that are left")
	return cmd
}

func undrainCommand() *cobra.Command {
	return &cobra.Command{Use: "undrain [NODE]", Short: "Have a drained node take jobs again", Args: cobra.MaximumNArgs(1),
		Long:    "Have a drained node take jobs again, this one if none is named. The jobs that have left it stay\nwhere they are, unless unum balance moves them. That takes root.",
		Example: "  sudo unum undrain n3\n  sudo unum undrain",
		RunE: func(cmd *cobra.Command, args []string) error {
			return asks(cmd, func(ctx context.Context, c *api.Client) error {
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
