package cli

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/policy"
)

func policyCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "policy",
		Short: "Show or set the policy that places jobs on nodes",
		Long: `The placement policy decides on which node unum run starts a job. One policy applies to
the whole cluster, and unum why names it. unum sim compares policies on simulated machines.`,
		Example: "  unum policy show\n  unum policy set e-pvm",
	}
	root.AddCommand(policyShow(), policySet())
	return root
}

func policyShow() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "show", Short: "List the policies and mark the current one", Args: cobra.NoArgs,
		Example: "  unum policy show\n  unum policy show --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var force policy.Policy
			err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Record.Get(ctx, &api.GetRequest{Key: policy.Setting})
				switch {
				case err == nil:
					force = policy.Policy(r.Key.Value).Known()
				case errs.Has(err, errs.NotFound):
					force = policy.Policies()[0]
				default:
					return err
				}
				return nil
			})
			if asJSON {
				if err != nil {
					return err
				}
				return cmdenv.JSON(os.Stdout, struct {
					Policy   policy.Policy   `json:"policy"`
					Policies []policy.Policy `json:"policies"`
				}{force, policy.Policies()})
			}
			for _, p := range policy.Policies() { // which there are is known without a daemon
				mark := ""
				if p == force {
					mark = "  in force"
				}
				fmt.Printf("%s%s\n", p, mark)
			}
			return errs.Wrap(err, "read the current policy", "")
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func policySet() *cobra.Command {
	return &cobra.Command{
		Use: "set NAME", Short: "Set the policy for new jobs", Args: cobra.ExactArgs(1),
		Long: `Set the placement policy for new jobs on all nodes. The command needs an
administrator. The policies are ` + policyNames() + `.`,
		Example: "  unum policy set least-loaded\n  unum policy set unum",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(policy.Policies(), policy.Policy(args[0])) {
				return unknownPolicy(args[0])
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Record.Put(ctx, &api.PutRequest{Key: policy.Setting, Value: []byte(args[0])})
				return err
			})
		},
	}
}
