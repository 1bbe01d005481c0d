package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/backupcmd"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

func leaveCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Take this machine out of its cluster safely",
		Long: `Take this machine out of its cluster safely. The node accepts no new jobs and moves those
that can migrate. Jobs started with --restart are killed and restart elsewhere; the command waits
for the others to end. Once other nodes have taken over its votes and data, the daemon ends and
the machine is no longer a node. The command shows what it is waiting for. If you cancel it with
Ctrl-C, it reports whether the node stays in the cluster.

Afterwards, unum up fails on this machine; use unum join to make it a node again. The output
of detached jobs that ran here remains only on this machine.

The command refuses if the stored data does not fit on the remaining nodes. The last storage node
cannot leave: stop it with unum down and remove its data directory. A client node cannot leave
while any user has unsent offline changes.`,
		Example: "  sudo unum leave",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			return cmdenv.Connect(ctx, func(c *api.Client) error {
				dir, err := dataDir(ctx, c)
				if err != nil {
					return err
				}
				if st, err := getStatus(ctx); err == nil { // otherwise Leave fails too
					fmt.Fprint(os.Stderr, backupcmd.StrandedWarnings(ctx, c, ids.Node(st.Node)))
				}
				s, err := c.Node.Leave(ctx, &api.LeaveRequest{Force: force})
				for err == nil {
					var m *api.LeaveResponse
					if m, err = s.Recv(); err == nil {
						fmt.Fprintf(os.Stderr, "unum: %s\n", m.Text)
					}
				}
				if ctx.Err() != nil {
					return gaveUp(context.WithoutCancel(ctx), os.Stderr, stayLimit, ownState, func(ctx context.Context) error { return awaitLeft(ctx, dir) })
				}
				if !errors.Is(err, io.EOF) {
					return err
				}
				return awaitLeft(ctx, dir)
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "leave even if the stored data does not seem to fit on the remaining nodes")
	return cmd
}

// leftLimit bounds what comes after the others have everything: shipping, and
// the end of all parts.
const leftLimit = time.Minute

// stayLimit bounds how long is looked what has become of a leaving that was given
// up: a little longer than the daemon tries to take it back.
const stayLimit = 12 * time.Second

// gaveUp says, after Ctrl-C, where this node stands. The daemon takes a leaving
// back for which nobody waits any more, unless it is too late for that. Before that
// is over the state may be the one from before it began.
func gaveUp(ctx context.Context, out io.Writer, limit time.Duration, look func(context.Context) (string, bool, error), left func(context.Context) error) error {
	lctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		st, departing, err := look(lctx)
		switch {
		case err == nil && !departing && st == state.Active.String():
			fmt.Fprintln(out, "unum: interrupted: this node stays in its cluster; unum leave starts over")
			return errs.E(errs.Interrupted, "leave", "", "interrupted")
		case errs.Has(err, errs.Unavailable) && lctx.Err() == nil: // its daemon ends
			fmt.Fprintln(out, "unum: interrupted too late: this node is leaving")
			return left(ctx)
		}
		if !clock.Sleep(lctx, 100*time.Millisecond) {
			fmt.Fprintln(out, "unum: interrupted: this node is still marked as leaving (see unum nodes) and accepts no jobs: another unum leave is waiting for it, or no majority answers; unum leave continues")
			return errs.E(errs.Interrupted, "leave", "", "interrupted")
		}
	}
}

// ownState returns the state of this node as its daemon knows it, and whether a
// leaving is under way there.
func ownState(ctx context.Context) (state string, departing bool, err error) {
	st, err := getStatus(ctx)
	if err != nil {
		return "", false, err
	}
	for _, m := range st.Members {
		if m.Id == st.Node {
			state = m.State
		}
	}
	return state, st.Departing, nil
}

// dataDir returns where the daemon's data are.
func dataDir(ctx context.Context, c *api.Client) (string, error) {
	r, err := c.Node.Config(ctx, &api.ConfigRequest{})
	if err != nil {
		return "", err
	}
	for _, s := range r.Settings {
		if s.Name == "dir" {
			return s.Value, nil
		}
	}
	return "", errs.E(errs.NotFound, "leave", "", "the daemon did not report its data directory")
}

// awaitLeft waits until the daemon has ended, and sees whether its directory is a
// node's still.
func awaitLeft(ctx context.Context, dir string) error {
	end := time.Now().Add(leftLimit)
	for {
		pid, runs, err := daemon.Running(pidPath())
		if err != nil {
			return err
		}
		if !runs {
			if is, err := node.Exists(dir); err != nil {
				return err
			} else if is {
				return errs.E(errs.Unavailable, "leave", "", "the daemon has ended, but this machine has not left: its log shows what it could not tell the other nodes").
					WithRemedy("unum up, then unum leave again")
			}
			fmt.Println("unum: this machine has left its cluster")
			return nil
		}
		if time.Now().After(end) || ctx.Err() != nil {
			return errs.E(errs.Timeout, "leave", "", "the daemon, process %d, has not ended yet", pid).WithRemedy("see its log; unum status on another node says whether this one has left")
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// removeLimit bounds the putting out of a node: longer than an election.
const removeLimit = 30 * time.Second

func removeCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "remove NODE",
		Short: "Remove a node that is permanently lost",
		Long: `Remove a permanently lost node from the cluster. Its votes go to other nodes, the cluster
refuses it from now on, and data that only it had is lost. The machine can join again as a new
node, with an empty data directory. If the node is alive, run unum leave on it instead.

If too few copies or shards of a volume may remain, the command names it. On a terminal it
then needs --force.

A majority of the voters must be up. If the majority is lost, use unum recover.`,
		Example: "  unum remove n3           # or its host name\n  unum remove --force n3   # even if it is alive",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), removeLimit)
			defer cancel()
			return cmdenv.Connect(ctx, func(c *api.Client) error {
				r, err := c.Node.Resolve(ctx, &api.ResolveRequest{Names: args})
				if err != nil {
					return err
				}
				keep := !force && term.IsTerminal(int(os.Stdin.Fd())) // scripts rely on the removal
				stranded := backupcmd.StrandedWarnings(ctx, c, ids.Node(r.Nodes[0]))
				done, err := c.Node.Remove(ctx, &api.RemoveRequest{Node: r.Nodes[0], Force: force, KeepContent: keep})
				if err == nil {
					fmt.Fprint(os.Stderr, stranded)
				}
				if err == nil && done.Loss != "" {
					fmt.Fprintf(os.Stderr, "unum: warning: %s\n", done.Loss)
				}
				if err == nil && done.Warning != "" {
					fmt.Fprintf(os.Stderr, "unum: %s: some files have fewer copies until there is free space: add a node, or remove files (unum df)\n", done.Warning)
				}
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if it is alive or file content may be lost")
	return cmd
}
