package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/create"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/socket"
)

type createFlags struct {
	policy
	options repo.CreateOptions
	asJSON  bool
	pin     bool
}

func createCommand() *cobra.Command {
	var f createFlags
	cmd := &cobra.Command{
		Use: "create DEST", Short: "Back up all volumes and the cluster's definitions",
		Long: `Back up all volumes with their settings, and the cluster's definitions. Later backups to the same
destination store only the changes. If the command is interrupted, repeat it to resume.

With --recipient the backup is encrypted with age, and only then includes secrets and access keys.
The --keep flags prune the destination after a successful backup. The command needs root on a
server node.`,
		Example: "  sudo unum backup create /mnt/backup/unum --recipient \"$(age-keygen -y backup.key)\"\n" +
			"  sudo unum backup create s3://backups/unum --credentials s3.env --keep-daily 7",
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVar(&f.options.Full, "full", false, "store everything again, not only the changes")
	cmd.Flags().BoolVar(&f.options.New, "new", false, "start a new repository although earlier backups to DEST are not there")
	cmd.Flags().BoolVar(&f.options.Adopt, "adopt", false, "take over the repository of the cluster that this one replaces")
	cmd.Flags().BoolVar(&f.pin, "pin", false, "keep this backup until unum backup unpin")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
	return onDestination(cmd, "back up to", func(ctx context.Context, in invocation) error {
		if err := errors.Join(f.check(), needRoot("back up the cluster"), outsideCluster(in.dest)); err != nil {
			return err
		}
		recipients, err := repo.ParseRecipients(f.recipients)
		if err != nil {
			return err
		}
		f.options.Recipients, f.options.FullEvery, f.options.AppendOnly = recipients, f.fullEvery, f.appendOnly
		return create.Run(ctx, create.Options{
			Destination: in.dest, Open: in.repository, Backup: f.options, Keep: f.keep, Pin: f.pin,
			Connect: cmdenv.AskUntil, Patience: socket.Patience(socket.Path(), 0), Progress: in.meter,
			Stored: func(m *repo.Manifest) error {
				return printStored(cmd.OutOrStdout(), repo.Status{ID: m.ID, Manifest: m, Pinned: f.pin}, f.asJSON)
			},
		})
	})
}

func printStored(out io.Writer, s repo.Status, asJSON bool) error {
	b := toJSON(s)
	if asJSON {
		return cmdenv.JSON(out, b)
	}
	_, err := fmt.Fprintf(out, "backup %s (%s): %d files, %s; wrote %s\n", b.ID, b.kind(), b.Files, units.Bytes(b.Bytes), units.Bytes(b.Added))
	return err
}
