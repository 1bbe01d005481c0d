package main

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
)

func checkpointCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "checkpoint ID [DIR]", Short: "Save a running job, so that it can go on from there later", Args: cobra.RangeArgs(1, 2),
		Long: `Save a detached job in a directory of /unum: its processes, their memory and open files, and
what it has printed. It stands still for a moment, and runs on. unum restore has it go on from
there, on any node. The next checkpoint in the same directory takes the place of this one, and
writes only what has changed. Without DIR it is /unum/.checkpoints/UID/ID; rm -r removes one.

What can move can be saved; unum why says what cannot. A job that is started with
unum run --checkpoint-every 10m is saved so often, and goes on by itself when its node dies.
Its files in /unum are put back then. If another process has read or changed one that it has
written since, it ends instead: watch it by unum logs, and give it files of its own.`,
		Example: "  unum checkpoint 41\n  unum checkpoint 41 /unum/saved/monday\n  unum checkpoint show 41",
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(jobs.Checkpoint(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], append(args, "")[1]))
		}}
	cmd.PersistentFlags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.AddCommand(&cobra.Command{Use: "show DIR|ID", Short: "Say what a checkpoint is, and which files its job has changed since", Args: cobra.ExactArgs(1),
		Example: "  unum checkpoint show 41\n  unum checkpoint show /unum/saved/monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(jobs.ShowCheckpoint(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0]))
		}})
	return cmd
}

func restoreCommand() *cobra.Command {
	var asJSON, force bool
	var on string
	cmd := &cobra.Command{Use: "restore DIR|ID", Short: "Have a job go on from its checkpoint", Args: cobra.ExactArgs(1),
		Long: `Have a job that is over go on from a checkpoint, as a new detached job, and print its number.
Files in /unum that it has changed since are put back; unum lost, on the node where it goes on, has
their later content. If another process has read or changed one of them since, nothing is done
without --force. A volume is put back to a snapshot by unum volume restore.`,
		Example: "  unum restore 41\n  unum restore --on n3 /unum/saved/monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(jobs.Restore(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], on, force))
		}}
	cmd.Flags().StringVar(&on, "on", "", "on this node (default: where it costs least)")
	cmd.Flags().BoolVar(&force, "force", false, "also if others have seen what the job wrote since, or that is not known")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
