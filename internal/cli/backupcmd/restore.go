package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/restore"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
)

func restoreCommand() *cobra.Command {
	var o restore.Options
	var id string
	cmd := &cobra.Command{
		Use: "restore DEST", Short: "Restore the whole cluster, a volume or a path",
		Long: `Restore the latest backup onto a new cluster of any size: users, then volumes, then everything
that uses them. A cluster that is in use is refused. With --volume, restore one volume as a new
volume. With --path, restore one file or directory, which also works without a cluster.

The command needs root and overwrites nothing. If it is interrupted, repeat it. From a damaged
backup it restores the files that are intact, names the others, and fails.`,
		Example: "  sudo unum backup restore /mnt/backup/unum --identity backup.key\n" +
			"  sudo unum backup restore /mnt/backup/unum --volume src --as src-old\n" +
			"  sudo unum backup restore /mnt/backup/unum --path /unum/home/ana/thesis.tex --to /tmp",
	}
	addIdentityFlag(cmd)
	cmd.Flags().StringVar(&id, "backup", "", "restore the backup with this `ID` (default: the latest)")
	cmd.Flags().StringVar(&o.Volume, "volume", "", "restore only the volume with this `NAME`")
	cmd.Flags().StringVar(&o.As, "as", "", "give the restored volume this `NAME`")
	cmd.Flags().StringVar(&o.Path, "path", "", "restore only the file or directory at this `PATH`")
	cmd.Flags().StringVar(&o.To, "to", "", "put the file, directory or volume at this `PATH` (default: where it was)")
	cmd.Flags().BoolVar(&o.Force, "force", false, "continue an interrupted --volume, discarding changes made to it since")
	cmd.Flags().BoolVar(&o.NoVerify, "no-verify", false, "do not look for damage before changing the new cluster")
	return onDestination(cmd, "restore from", func(ctx context.Context, in invocation) error {
		if err := cmp.Or(checkRestoreFlags(o), needRoot("restore the owners of files")); err != nil {
			return err
		}
		o.Destination, o.Connect, o.Progress, o.Notices = in.dest, cmdenv.AskUntil, in.meter, cmd.ErrOrStderr()
		var result restore.Result
		var err error
		if o.Repository, o.Keys, err = in.withKeys(); err == nil {
			o.Backup, err = o.Repository.Open(ctx, id, o.Keys)
		}
		if err == nil {
			defer o.Backup.Close()
			result, err = restore.Run(ctx, o)
		}
		if in.End(); errs.Has(err, errs.Corrupt) {
			return withRemedy(err, "unum backup verify, then choose an intact backup with --backup ID")
		} else if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "restored %s from backup %s of %s\n", result.What, o.Backup.ID, o.Backup.Time.Local().Format(time.DateTime))
		return cmp.Or(result.Lacking, err)
	})
}

func checkRestoreFlags(o restore.Options) error {
	switch {
	case o.Volume != "" && o.Path != "":
		return errors.New("--volume and --path exclude each other; give --path the full path, as in /unum/src/main.c")
	case o.Volume == "" && (o.As != "" || o.Force):
		return errors.New("--as and --force need --volume")
	case o.Volume == "" && o.Path == "" && o.To != "":
		return errors.New("--to needs --path or --volume")
	}
	return nil
}
