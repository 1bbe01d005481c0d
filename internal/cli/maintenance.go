package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func maintenanceCommand() *cobra.Command {
	length, end := units.Duration(time.Hour), false
	cmd := &cobra.Command{Use: "maintenance [NODE]", Short: "Let a node be off for a while without copying its data", Args: cobra.MaximumNArgs(1),
		Long: `Mark a node (by default this one) as in maintenance. While it is off, the cluster does not copy
its blocks to other nodes, and does not give its replicas or votes to them. Its data has one
copy less meanwhile. The command needs root, on a server node.

The mark lasts for the given time, at most 168h, however often the node restarts. Repeat the
command to change the time. If the node is still off when the mark ends, repair begins.
The mark does not affect jobs; unum drain moves them.`,
		Example: "  sudo unum maintenance n3 --for 4h\n  sudo unum maintenance n3 --end",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case end && cmd.Flags().Changed("for"):
				return errs.E(errs.Invalid, "", "", "--for and --end exclude each other")
			case end:
				length = 0
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Node.Maintain(ctx, &api.MaintainRequest{Node: nodeOrThis(args), Duration: durationpb.New(time.Duration(length))})
				if err != nil {
					return err
				}
				switch n := ids.Node(r.Node); {
				case r.Until != nil:
					fmt.Printf("%v is in maintenance until %s\n", n, r.Until.AsTime().Local().Format(time.DateTime))
					if r.Repairing {
						fmt.Printf("its blocks have already been assigned to other nodes, and stay so until %v returns\n", n)
					}
				case r.WasInMaintenance:
					fmt.Printf("the maintenance of %v has ended\n", n)
				default:
					fmt.Printf("%v was not in maintenance\n", n)
				}
				return nil
			})
		}}
	cmd.Flags().Var(&length, "for", "how long the maintenance lasts")
	cmd.Flags().BoolVar(&end, "end", false, "end the maintenance now")
	return cmd
}
