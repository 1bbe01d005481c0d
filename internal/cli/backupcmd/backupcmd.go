// Package backupcmd implements unum backup. It connects a repository to the cluster and to the user.
package backupcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// Ask calls f with a connection to the daemon, without a time limit.
type Ask func(ctx context.Context, f func(*api.Client) error) error

// Command returns the subcommand.
func Command(ask Ask) *cobra.Command {
	root := &cobra.Command{
		Use: "backup", Short: "Back up and restore the whole cluster",
		Long: `Back up all volumes and the cluster's definitions, and restore them. DEST is a directory outside
the shared file system, or s3://BUCKET/PREFIX. A bucket needs AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY and perhaps AWS_REGION, in the environment or in the file of --credentials.`,
		Example: "  sudo unum backup create /mnt/backup/unum\n  sudo unum backup list /mnt/backup/unum\n" +
			"  sudo unum backup restore /mnt/backup/unum --path /unum/home/ana/thesis.tex",
	}
	root.AddCommand(createCommand(ask), listCommand(), verifyCommand(), restoreCommand(ask), pruneCommand(), scheduleCommand(ask), statusCommand(ask))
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

func printJSON(cmd *cobra.Command, v any) error {
	out := json.NewEncoder(cmd.OutOrStdout())
	out.SetIndent("", "  ")
	return out.Encode(v)
}
