package main

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
)

func waitCommand() *cobra.Command {
	return &cobra.Command{Use: "wait ID...", Short: "Wait for jobs and exit with the last one's code", Example: "  id=$(unum run --detach make); unum wait $id\n  unum wait $a $b", Args: cobra.MinimumNArgs(1),
		Long: `Wait until all these jobs have ended, and exit with the code of the last that is named, as
a shell's wait does: what unum run would have exited with.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(jobs.Wait(cmd.Context(), socket.Path(), os.Stderr, args))
		}}
}
