// Package reliabilitycmd implements the subcommand reliability.
package reliabilitycmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/store/reliability"
)

// options are the command's arguments.
type options struct {
	volumes []string // none: all
	whatIf  layouts
	rates   reliability.Rates
	speed   speed // 0: not given
}

// Command returns the subcommand.
func Command() *cobra.Command {
	o := options{rates: reliability.DefaultRates()}
	var asJSON bool
	cmd := &cobra.Command{Use: "reliability [VOLUME]", Short: "Estimate the risk of data loss and outage", Args: cobra.MaximumNArgs(1),
		Long: `Show for each volume which failures it survives, its weakest point, and its yearly
probability of data loss, of an outage, and of needing unum recover. The estimates follow
from the present placement and voters, the measured repair speed and the rates below.

A RATE counts events a year: 2% and 0.02 both mean once in 50 years. The command changes
nothing, and its exit code does not depend on the risk.`,
		Example: "  unum reliability\n  unum reliability archive --what-if 4+2 --what-if 2\n  unum reliability --disk-loss 5% --replace-time 48h --json",
		RunE: func(cmd *cobra.Command, args []string) error {
			var facts *api.ReliabilityFacts
			if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
				facts, err = c.Reliability.Facts(ctx, &api.ReliabilityRequest{})
				return err
			}); err != nil {
				return err
			}
			o.volumes = args
			r, err := newReport(facts, o)
			if err != nil {
				return err
			}
			if !asJSON {
				return r.print(cmd.OutOrStdout())
			}
			return cmdenv.JSON(cmd.OutOrStdout(), r)
		}}
	f, r := cmd.Flags(), &o.rates
	f.BoolVar(&asJSON, "json", false, "as JSON")
	f.Var(&o.whatIf, "what-if", "compare with a number of copies, or K+M; may be repeated")
	f.Var(rate{&r.DiskLoss, true}, "disk-loss", "how often a disk fails permanently")
	f.Var(rate{&r.NodeLoss, true}, "node-loss", "how often a node is destroyed with all its disks")
	f.Var(rate{&r.DomainLoss, true}, "domain-loss", "how often a failure domain is destroyed")
	f.Var(rate{&r.BlockDamage, true}, "block-damage", "how often a disk damages a block unnoticed")
	f.Var(rate{&r.NodeOutage, false}, "node-outages", "how often a node is down and returns")
	f.Var(rate{&r.DomainOutage, false}, "domain-outages", "how often a failure domain is down and returns")
	f.Var((*units.Duration)(&r.OutageTime), "outage-time", "how long a node or domain is down")
	f.Var((*units.Duration)(&r.ReplaceTime), "replace-time", "how long it takes to replace destroyed hardware")
	f.Var(&o.speed, "repair-speed", "bytes repaired a second, instead of the measured speed")
	return cmd
}
