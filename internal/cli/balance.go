package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sched/policy"
)

func balanceCommand() *cobra.Command {
	root := &cobra.Command{Use: "balance", Short: "Whether running jobs move to where they cost less",
		Long: `Say whether the balancer is on or off; at first it is off. While it is on, each node prices its
running jobs every two seconds, as unum run prices a new one, and moves one if the gain is worth the
move. unum why shows the prices. Young and idle jobs stay, and so do those that were started with
--on, have just moved, or may miss their machine.`,
		Example: "  unum balance\n  sudo unum balance once --dry-run\n  sudo unum balance on",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return asks(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Record.Get(ctx, &api.GetRequest{Key: policy.BalanceSetting})
				switch {
				case err == nil && string(r.Key.Value) == policy.BalanceOn:
					fmt.Println("on")
				case err == nil, errs.Has(err, errs.NotFound):
					fmt.Println("off")
				default:
					return err
				}
				return nil
			})
		}}
	root.AddCommand(balanceSet(policy.BalanceOn, "Have all nodes move jobs by themselves"), balanceSet("off", "Have them stop that"), balanceOnce())
	return root
}

func balanceSet(value, short string) *cobra.Command {
	return &cobra.Command{Use: value, Short: short, Long: short + ". That takes an administrator.", Args: cobra.NoArgs, Example: "  sudo unum balance " + value,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return asks(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Record.Put(ctx, &api.PutRequest{Key: policy.BalanceSetting, Value: []byte(value)})
				return err
			})
		}}
}

func balanceOnce() *cobra.Command {
	var dry bool
	cmd := &cobra.Command{Use: "once", Short: "Have each node move one job now, if one gains by that", Args: cobra.NoArgs,
		Long: `Have each node in turn move the job that gains most by that, if one does, whether the balancer is
on or off. That takes root. Exit code 1 when a move failed or a node did not answer.`,
		Example: "  sudo unum balance once --dry-run\n  sudo unum balance once",
		RunE: func(cmd *cobra.Command, _ []string) error {
			failed := false
			err := withDaemon(cmd.Context(), socket.Path(), func(c *api.Client) error {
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
				return coded(1)
			}
			return err
		}}
	cmd.Flags().BoolVar(&dry, "dry-run", false, "only say what each would move, if it were the only one")
	return cmd
}
