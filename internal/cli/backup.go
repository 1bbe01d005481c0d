package cli

import (
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func volumeSend() *cobra.Command {
	o := volumeio.SendOptions{Out: os.Stdout, Err: os.Stderr}
	cmd := &cobra.Command{
		Use: "send VOLUME", Short: "Write a backup of a volume to standard output", Args: cobra.ExactArgs(1),
		Long: `Write a backup of a volume to standard output. Redirect it to a file, or pipe it to
unum volume receive on another cluster. The command takes a new snapshot and keeps it, unless
--snapshot names an existing one. With --since the backup is incremental: it holds only the
changes since an earlier snapshot.

A full backup is a tar archive. Without Unum, either of these extracts it, except for sockets:

  tar --xattrs --xattrs-include='*' --acls -xpf FILE
  bsdtar --xattrs --acls -xpf FILE

Volumes mounted inside this one are not included: each has its own backup. The command needs an
administrator on a server node.`,
		Example: "  unum volume send src > src.backup\n  unum volume send src --since 2026-12-21T18:50:00 > src.2.backup\n" +
			"  unum volume send src | ssh other sudo unum volume receive src",
		RunE: func(cmd *cobra.Command, args []string) error {
			if term.IsTerminal(1) {
				return errs.E(errs.Invalid, "send volume", args[0], "standard output is a terminal").WithRemedy("unum %s > FILE", cmdenv.Typed(os.Args[1:]))
			}
			signal.Ignore(syscall.SIGPIPE) // that nobody reads any more is an error like others
			o.Volume = args[0]
			return cmdenv.AskUntil(cmd.Context(), func(c *api.Client) error { return volumeio.Send(cmd.Context(), c, o) })
		},
	}
	cmd.Flags().StringVar(&o.Snapshot, "snapshot", "", "the snapshot to send (default: a new one)")
	cmd.Flags().StringVar(&o.Since, "since", "", "send only the changes since this snapshot")
	cmd.Flags().StringVar(&o.Destination, "to", "", "for a volume that requires labels: the `NAME` of the destination, as in unum endorse backup:NAME")
	return cmd
}

func volumeReceive() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "receive VOLUME", Short: "Create or update a volume from a backup", Args: cobra.ExactArgs(1),
		Long: `Read a backup written by unum volume send from standard input. A full backup creates the
volume with its original settings, or fills an empty one. An incremental backup updates a volume,
which must still match the snapshot that the backup is based on. The command fails if another
program writes to the volume meanwhile. --force discards such changes, and those of an interrupted
receive.

The volume keeps the backup's snapshot as the base for the next incremental backup. If the backup
is invalid or the command is interrupted, the volume is rolled back. The command needs root on a
server node.`,
		Example: "  sudo unum volume receive src < src.backup\n  sudo unum volume receive src < src.2.backup",
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return errs.E(errs.Permission, "receive volume", args[0], "only root can restore the owners of files").WithRemedy("sudo unum %s", cmdenv.Typed(os.Args[1:]))
			}
			if term.IsTerminal(0) {
				return errs.E(errs.Invalid, "receive volume", args[0], "standard input is a terminal").WithRemedy("unum %s < FILE", cmdenv.Typed(os.Args[1:]))
			}
			return errs.Wrap(cmdenv.AskUntil(cmd.Context(), func(c *api.Client) error {
				r := volumeio.Receiver{Client: c, Volume: args[0], Force: force, Out: os.Stdout, Err: os.Stderr}
				return r.Receive(cmd.Context(), os.Stdin)
			}), "receive volume", args[0])
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "discard changes made to the volume since the backup's base snapshot")
	return cmd
}
