// Package backupcmd parses the subcommands of unum backup, and prints their progress and results. The packages
// backup/create, backup/restore and backup/repo do the work.
package backupcmd

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
)

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "backup", Short: "Back up and restore the whole cluster",
		Long: `Back up all volumes and the cluster's definitions, and restore them. DEST is a directory outside
the shared file system, or s3://BUCKET/PREFIX. A bucket needs AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY and perhaps AWS_REGION, in the environment or in the file of --credentials.`,
		Example: "  sudo unum backup create /mnt/backup/unum\n  sudo unum backup list /mnt/backup/unum\n" +
			"  sudo unum backup restore /mnt/backup/unum --path /unum/home/ana/thesis.tex",
	}
	root.AddCommand(createCommand(), listCommand(), lsCommand(), verifyCommand(), restoreCommand(), pruneCommand(), scheduleCommand(), statusCommand())
	root.AddCommand(pinCommand(), unpinCommand())
	return root
}

// noEmptyFlags keeps an unset shell variable from selecting a default, such as the whole cluster for --path.
func noEmptyFlags(cmd *cobra.Command, _ []string) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.String() == "" {
			err = fmt.Errorf("--%s needs a value", f.Name)
		}
	})
	return err
}

func needRoot(why string) error {
	if os.Geteuid() != 0 {
		return errs.E(errs.Permission, "", "", "only root can %s", why).WithRemedy("run the command with sudo")
	}
	return nil
}

// withRemedy replaces the remedy of an error.
func withRemedy(err error, remedy string) error {
	return errs.E(errs.ClassOf(err), "", "", "%s", errs.Line(err)).WithRemedy("%s", remedy)
}
