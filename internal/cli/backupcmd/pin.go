package backupcmd

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/repo"
)

func pinCommand() *cobra.Command {
	return onBackup(&cobra.Command{
		Use: "pin DEST ID", Short: "Keep a backup until it is unpinned",
		Long: `Exempt a backup, and the data that it needs, from all pruning. The command needs neither a cluster
nor the private key. While a destination has pins, unum 0.4 refuses to prune, list or verify it.`,
		Example: "  sudo unum backup pin /mnt/backup/unum 20270104T181949Z",
	}, "pin a backup in", "pinned", (*repo.Repository).Pin)
}

func unpinCommand() *cobra.Command {
	return onBackup(&cobra.Command{
		Use: "unpin DEST ID", Short: "Let a pinned backup be pruned again",
		Long: `Remove a backup's pin, so that the next prune applies its rules to that backup. In a bucket, the
command needs a key that may delete.`,
		Example: "  sudo unum backup unpin /mnt/backup/unum 20270104T181949Z",
	}, "unpin a backup in", "not pinned", (*repo.Repository).Unpin)
}

// onBackup completes a subcommand whose arguments are DEST and ID. state describes the backup after the change.
func onBackup(cmd *cobra.Command, op, state string, change func(*repo.Repository, context.Context, string) error) *cobra.Command {
	onDestination(cmd, op, func(ctx context.Context, in invocation) error {
		id := cmd.Flags().Arg(1)
		if id == "" { // to the repository, that means all backups
			return errors.New("the backup's ID is empty")
		}
		r, err := in.repository()
		if err != nil {
			return err
		}
		if err := change(r, ctx, id); err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "backup %s is %s\n", id, state)
		return err
	})
	cmd.Args = cobra.ExactArgs(2)
	return cmd
}
