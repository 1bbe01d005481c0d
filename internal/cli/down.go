package cli

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/service/vmapi"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// stopWait is the default of --wait of down: a node ships what is pending for 3 s
// at most, and each part has its end; beyond this something is stuck.
const stopWait = time.Minute

// drainWait is the same with --drain, which first moves jobs for up to a minute.
const drainWait = 2 * time.Minute

// handOverLimit bounds the shipping before a daemon is replaced, which has its own bound.
const handOverLimit = 10 * time.Second

// handOver asks the daemon that runs, if one does, to make ready for the next one.
func handOver(ctx context.Context) error {
	if _, runs, err := daemon.Running(pidPath()); err != nil || !runs {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, handOverLimit)
	defer cancel()
	err := cmdenv.Connect(ctx, func(c *api.Client) error {
		_, err := c.Node.HandOver(ctx, &api.HandOverRequest{})
		return err
	})
	if errs.Has(err, errs.NotSupported) {
		err = errs.E(errs.NotSupported, "hand over", "", "the running daemon cannot hand /unum over to the next one: /unum is not mounted, or the daemon is too old").
			WithRemedy("unum down --drain, then unum up -d: jobs move or end, and other programs that use /unum get errors")
	}
	return err
}

// stopCluster stops everything except this machine's daemon, and reports whether all nodes stopped cleanly.
func stopCluster(ctx context.Context) (clean bool, err error) {
	clean, begun := true, false
	err = cmdenv.Connect(ctx, func(c *api.Client) error {
		s, err := c.Node.StopCluster(ctx, &api.StopClusterRequest{})
		if err != nil {
			return err
		}
		return hearAll(s.Recv, func(m *api.StopClusterResponse) {
			out := os.Stdout
			if begun = true; m.Problem {
				out, clean = os.Stderr, false
			}
			fmt.Fprintln(out, "unum:", m.Text)
		})
	})
	if err != nil && begun {
		fmt.Fprintln(os.Stderr, "unum: the cluster continues to shut down")
	}
	return clean, err
}

func downCommand() *cobra.Command {
	wait, keep, drain, all := units.Duration(stopWait), false, false, false
	cmd := &cobra.Command{
		Use:   "down",
		Short: "Stop this machine's daemon and wait until it has ended",
		Long: `Stop this machine's daemon and wait until it has ended. The node stays a member of
its cluster, and an enabled unum.service starts it again at the next boot.

Stopping the daemon unmounts /unum, so the node's jobs cannot continue. A detached job is paused
until the node is up again, if it has nothing open in /unum and uses neither --root nor --restart.
All other jobs are killed, and those with --restart start again. With --drain, jobs first get up
to a minute to move to other nodes, and all that remain are killed. Services and virtual machines
stop last, get their grace period, and start again when a node can take them.

With --all, every node except the clients stops in this way, and no daemon ends before all have
flushed their writes. It cannot be cancelled. Start each node again with unum up -d or a reboot.

Use --keep to replace the daemon, for example with a new version. /unum and the mounts below it
stay, and programs that use them wait for the next daemon for the cluster's patience, and at least
30 seconds. Services, virtual machines and --restart jobs keep running for 30 seconds, and other
nodes may take them over after that.

Exit code: 0 if the daemon has ended, 1 if none was running, 125 if it could not be stopped or
did not end in time. With --all, 125 also means that some node did not stop cleanly.`,
		Example: "  unum down\n  unum down --drain\n  unum down --all\n  unum down --wait 5m\n  unum down --keep && unum up -d   # programs only notice a pause",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			stop, clean := daemon.Stop, true
			if all {
				var err error
				if clean, err = stopCluster(cmd.Context()); err != nil {
					return err
				}
			}
			if keep {
				stop = daemon.HandOver
				if err := handOver(cmd.Context()); err != nil {
					return err
				}
			}
			if drain {
				stop = daemon.Drain
				if !cmd.Flags().Changed("wait") {
					wait = units.Duration(drainWait)
				}
			}
			jobs := process.CountJobs(process.ShimSocket, socket.Path())
			if jobs > 0 && !keep && !cmd.Flags().Changed("wait") {
				wait += units.Duration(vmapi.DefaultGrace)
			}
			pid, err := stop(cmd.Context(), pidPath(), time.Duration(wait), os.Stderr)
			if drain && (err == nil || errs.Has(err, errs.NotFound)) {
				for _, program := range process.KillShims(process.ShimSocket, socket.Path()) {
					fmt.Printf("unum: killed a job that an earlier daemon had left: process %s\n", program)
				}
			}
			if errs.Has(err, errs.NotFound) && !clean { // it has exited while it waited for another node
				return cmdenv.Code(125)
			} else if errs.Has(err, errs.NotFound) {
				fmt.Fprintln(os.Stderr, "unum: no daemon is running on this machine")
				return cmdenv.Code(1)
			}
			if err != nil {
				return err
			}
			fmt.Printf("unum: process %d has ended\n", pid)
			if keep {
				fmt.Printf("unum: programs that use /unum wait %v for the next one, or the cluster's patience if that is longer: unum up -d\n", fusefs.KeepFor)
			} else if jobs > 0 && !drain && !all {
				left := min(jobs, process.CountJobs(process.ShimSocket, socket.Path()))
				fmt.Fprintf(os.Stderr, "unum: jobs that ran here: %d ended, %d left to the next daemon; unum ps --all lists them\n", jobs-left, left)
			}
			if !clean {
				return cmdenv.Code(125)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&keep, "keep", false, "keep mounts and jobs for the next daemon, which you must start immediately")
	cmd.Flags().BoolVar(&drain, "drain", false, "move the jobs to other nodes first, and kill those that cannot move")
	cmd.Flags().BoolVar(&all, "all", false, "stop the whole cluster")
	cmd.MarkFlagsMutuallyExclusive("keep", "drain", "all")
	cmd.Flags().Var(&wait, "wait", "how long to wait for the daemon to end; the default grows by 2m if the node has jobs")
	return cmd
}
