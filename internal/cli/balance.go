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
		Long: `Show whether the balancer moves jobs of unum run to cheaper nodes. By default it is off for them
and moves only submitted jobs. unum balance on includes all jobs, unum balance off stops all
balancing, and unum balance submitted restores the default.

Slurm and PBS scripts move automatically only with --movable, in a partition with Movable=YES, or
after unum balance on. A move hides their files outside /unum, and resets their CPU clocks.

Each node prices its running jobs every two seconds, as unum run prices a new job, and moves one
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
				case err == nil && string(r.Key.Value) == policy.BalanceSubmitted, errs.Has(err, errs.NotFound):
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
the move. This includes jobs of unum run, and Slurm and PBS scripts, which by default stay where
they started. unum balance --help lists the jobs that the balancer never moves.`),
		balanceSet(policy.BalanceOff, "Stop moving running jobs to less loaded nodes",
			`Stop the balancer, also for submitted jobs. Running jobs stay where they are, even if other nodes
are idle. unum migrate and unum drain still move them.`),
		balanceSet(policy.BalanceSubmitted, "Let only submitted jobs move to less loaded nodes (the default)",
			`Let the balancer migrate only jobs of unum submit, which is the default. Slurm and PBS scripts
move only with --movable, or in a partition with Movable=YES.`),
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
		Long: `Each node in turn moves the job that gains most from moving, if there is one. This considers
all jobs, whatever the setting, and needs root. The exit code is 1 if a move failed or a node
did not answer.`,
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
