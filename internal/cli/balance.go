package cli

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/policy"
)

func balanceCommand() *cobra.Command {
	root := &cobra.Command{Use: "balance", Short: "Show or set whether running jobs move to cheaper nodes",
		Long: `Show whether the balancer moves all jobs to cheaper nodes. A move restarts a job's CPU clocks, so by
default the balancer moves only jobs that were started with --movable or in a partition with
Movable=YES. unum balance submitted adds the jobs of unum submit, and unum balance on all jobs.
unum balance off stops all balancing, and unum balance movable restores the default. A job that was
started with --movable=no stays, whatever the setting.

Each node prices its running jobs every second, as unum run prices a new job, and moves one
if the gain outweighs the cost of moving. A job that waits for another node's disk is cheaper on
that node. unum why shows the prices. The balancer does not move jobs that are new, idle, recently
moved or started with --on, or that may depend on their machine (see unum drain --help).`,
		Example: "  unum balance\n  sudo unum balance once --dry-run\n  sudo unum balance on",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Record.Get(ctx, &api.GetRequest{Key: policy.BalanceSetting})
				switch {
				case err == nil && string(r.Key.Value) == policy.BalanceOn:
					fmt.Println("on")
				case err == nil && string(r.Key.Value) == policy.BalanceMovable, errs.Has(err, errs.NotFound):
					fmt.Println("off")
					fmt.Fprintln(os.Stderr, "unum: only jobs that are marked movable may move; see unum balance --help")
				case err == nil && string(r.Key.Value) == policy.BalanceSubmitted:
					fmt.Println("off")
					fmt.Fprintln(os.Stderr, "unum: jobs of unum run stay where they are, but submitted jobs may move; unum balance off stops that too")
				case err == nil:
					fmt.Println("off")
				default:
					return err
				}
				return nil
			})
		}}
	root.AddCommand(
		balanceSet(policy.BalanceOn, "Let all running jobs move to less loaded nodes",
			`Let the balancer migrate any running job when another node is cheaper by more than the cost of
the move. This includes jobs of unum run, and Slurm and PBS scripts. Users who measure CPU time must
then give --movable=no. unum balance --help lists the jobs that the balancer never moves.`),
		balanceSet(policy.BalanceOff, "Stop moving running jobs to less loaded nodes",
			`Stop the balancer, also for jobs that are marked movable. Running jobs stay where they are, even
if other nodes are idle. unum migrate and unum drain still move them.`),
		balanceSet(policy.BalanceSubmitted, "Let submitted jobs move to less loaded nodes too",
			`Let the balancer and the queue migrate the jobs of unum submit, besides those that are marked
movable. Slurm and PBS scripts still need --movable, or a partition with Movable=YES.`),
		balanceSet(policy.BalanceMovable, "Let only jobs that are marked movable move (the default)",
			`Let the balancer and the queue migrate only jobs that were started with --movable, or in a
partition with Movable=YES. This is the default.`),
		balanceOnce())
	return root
}

func balanceSet(value, short, long string) *cobra.Command {
	return &cobra.Command{Use: value, Short: short, Long: long + "\n\nThe command needs an administrator.", Args: cobra.NoArgs, Example: "  sudo unum balance " + value,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Record.Put(ctx, &api.PutRequest{Key: policy.BalanceSetting, Value: []byte(value)})
				return err
			})
		}}
}

func balanceOnce() *cobra.Command {
	var dry bool
	cmd := &cobra.Command{Use: "once", Short: "Move at most one job from each node now", Args: cobra.NoArgs,
		Long: `Each node in turn moves the job that gains most from moving, if there is one. This also
considers jobs that are not marked movable, except Slurm and PBS scripts and jobs with --movable=no.
It needs root. The exit code is 1 if a move failed or a node did not answer.`,
		Example: "  sudo unum balance once --dry-run\n  sudo unum balance once",
		RunE: func(cmd *cobra.Command, _ []string) error {
			failed := false
			err := cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				s, err := c.Node.Balance(cmd.Context(), &api.BalanceRequest{DryRun: dry})
				if err != nil {
					return err
				}
				return hearAll(s.Recv, func(m *api.BalanceResponse) {
					failed = failed || m.Failed
					fmt.Printf("%v: %s\n", ids.Node(m.Node), m.Text)
				})
			})
			if err == nil && failed {
				return cmdenv.Code(1)
			}
			return err
		}}
	cmd.Flags().BoolVar(&dry, "dry-run", false, "only show what each node would move if no other node moved a job")
	return cmd
}
