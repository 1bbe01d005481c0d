package main

import (
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sys/signals"
)

func attachCommand() *cobra.Command {
	return &cobra.Command{Use: "attach ID", Short: "Stand in for a detached job: print its output, pass signals on, exit with its code", Args: cobra.ExactArgs(1),
		Long: `Stand in for a detached job: print what it has written and goes on writing, pass INT, TERM,
HUP, QUIT, USR1 and USR2 on to it, and exit with its code, as unum run would have. Its
input stays empty. unum logs -f only looks on.`,
		Example: "  id=$(unum run --detach make)\n  unum attach $id",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, heard := signals.Take(cmd.Context(), syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2) // they are the job's
			return exit(jobs.Attach(ctx, socket.Path(), os.Stdout, os.Stderr, heard, args[0]))
		}}
}
