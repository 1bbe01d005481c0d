package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func fenceCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "fence NODE",
		Short: "Free the files and locks of an unresponsive node",
		Long: `An unresponsive node keeps its locks, and the files that it was writing, for 90 seconds.
Programs on other nodes wait for them. This command ends that wait.

The node stays a member. If it was only cut off, it sets all its unflushed changes aside
when it returns (unum lost), and the programs that have made them get errors.`,
		Example: "  unum fence n3",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				r, err := c.Node.Resolve(cmd.Context(), &api.ResolveRequest{Names: args})
				if err != nil {
					return err
				}
				if _, err = c.Node.Fence(cmd.Context(), &api.FenceRequest{Node: r.Nodes[0]}); err == nil {
					fmt.Printf("%s holds no files or locks\n", args[0])
				}
				return err
			})
		},
	}
}
