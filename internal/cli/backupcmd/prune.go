package backupcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
)

func pruneCommand() *cobra.Command {
	var o repo.PruneOptions
	cmd := &cobra.Command{
		Use: "prune DEST", Short: "Remove old backups",
		Long: `Remove the backups that no --keep flag selects, and the data that no remaining backup needs. Only
days, weeks and months with a backup count, and a damaged backup never displaces an intact one.
The command needs neither a cluster nor the private key.

In an append-only destination, it can run beside a backup. It distrusts the dates of backups there,
and keeps all that arrived within --min-age.`,
		Example: "  sudo unum backup prune /mnt/backup/unum --keep-daily 7 --keep-monthly 6 --dry-run",
	}
	addRetentionFlags(cmd, &o.Keep)
	cmd.Flags().StringArrayVar(&o.Remove, "backup", nil, "remove the backup with this `ID` (repeatable)")
	cmd.Flags().BoolVar(&o.Unfinished, "unfinished", false, "discard an interrupted backup")
	cmd.Flags().Var(units.DurationFlag(&o.MinAge, repo.DefaultMinAge), "min-age", "in an append-only destination, keep every backup that arrived within this `TIME`")
	cmd.Flags().BoolVar(&o.DryRun, "dry-run", false, "only print what would be removed")
	return onDestination(cmd, "prune", func(ctx context.Context, in invocation) error {
		if o.Keep == (repo.Retention{}) && len(o.Remove) == 0 && !o.Unfinished {
			return errs.E(errs.Invalid, "", "", "no rule says which backups to keep").WithRemedy("add a flag such as --keep-daily 7")
		}
		r, err := in.repository()
		if err != nil {
			return err
		}
		o.NeedsMinAge = cmd.Flags().Changed("min-age") && o.MinAge > 0
		in.Begin("pruning", 0)
		removed, err := r.Prune(ctx, o)
		in.End()
		verb := "removed"
		if o.DryRun {
			verb = "would remove"
		}
		for _, id := range removed {
			fmt.Fprintln(cmd.OutOrStdout(), verb, "backup", id)
		}
		return err
	})
}
