package cli

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func patienceCommand() *cobra.Command {
	return &cobra.Command{Use: "patience [TIME]", Short: "Show or set how long the cluster waits for an outage to pass", Args: cobra.MaximumNArgs(1),
		Long: `Show or set the cluster's patience, which is five minutes by default. Setting it needs an
administrator.

File operations, attached commands and jobs wait this long for an unreachable node or a lost
quorum. A restartable job moves sooner if a restart loses less work than that. Services fail
over within seconds, and virtual machines after a minute. The flag --patience overrides the
setting for one job, service or virtual machine. With 0, everything fails or restarts within
seconds. Repair waits ten minutes for a node, or for the patience if you have set one.`,
		Example: "  unum patience\n  sudo unum patience 15m",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cmdenv.Ask(cmd, showPatience)
			}
			choice, err := patience.Parse(args[0])
			if err != nil {
				return errs.E(errs.Invalid, "set the patience", "", "%w", err)
			}
			value := patience.Unset // repair has a default of its own
			if choice != 0 {
				value = choice.Or(0).String()
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Record.Put(ctx, &api.PutRequest{Key: patience.Key, Value: []byte(value)})
				return err
			})
		}}
}

func showPatience(ctx context.Context, c *api.Client) error {
	var choice patience.Choice
	if r, err := c.Record.Get(ctx, &api.GetRequest{Key: patience.Key}); err == nil {
		if choice, err = patience.Parse(string(r.Key.Value)); err != nil {
			fmt.Fprintf(os.Stderr, "unum: the default applies, because %s is invalid: %v\n", patience.Key, err)
		}
	} else if !errs.Has(err, errs.NotFound) {
		return err
	}
	fmt.Println(choice.Or(patience.Default))
	return nil
}
