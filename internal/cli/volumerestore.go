package cli

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func volumeRestore() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "restore VOLUME SNAPSHOT", Short: "Roll a volume back to a snapshot", Args: cobra.ExactArgs(2),
		Long: `Roll a volume back to a snapshot. The command first takes a snapshot of the current state and
keeps it, so you can undo the rollback by restoring that one. It rewrites the files that differ,
one by one, so nobody should use the volume meanwhile. Volumes mounted inside it are not changed,
nor are notices, forwarded SSH agents and container images that were added since the snapshot.
If another program writes meanwhile, the command names a changed file and exits with 125; with
--force it only warns.
If the command is interrupted, repeat it. It needs root on a server node.`,
		Example: "  sudo unum volume restore src 2026-12-21T18:50:00",
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return errs.E(errs.Permission, "restore volume", args[0], "only root can restore the owners of files").WithRemedy("sudo unum %s", cmdenv.Typed(os.Args[1:]))
			}
			return errs.Wrap(cmdenv.AskUntil(cmd.Context(), func(c *api.Client) error {
				r := volumeio.Receiver{Client: c, Volume: args[0], Force: force, Out: os.Stdout, Err: os.Stderr}
				return r.RollBack(cmd.Context(), args[1])
			}), "restore volume", args[0])
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "restore although services or virtual machines write to the volume")
	return cmd
}
