package main

import (
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sys/signals"
)

func killCommand() *cobra.Command {
	var sig string
	cmd := &cobra.Command{Use: "kill ID...", Short: "Send a signal to jobs", Example: "  unum kill 41\n  unum kill -INT 41 42\n  unum kill -9 41", Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(jobs.Kill(cmd.Context(), socket.Path(), os.Stderr, sig, args))
		}}
	cmd.Flags().StringVarP(&sig, "signal", "s", "TERM", "the signal, by name or number; -INT and -2 say it too")
	return cmd
}

// signalFlag returns the arguments of unum with a signal that is said to kill as kill(1)
// has it, -9 or -KILL, as a flag's value: flags of their own they cannot be.
func signalFlag(args []string) []string {
	if len(args) < 2 || args[0] != "kill" || !strings.HasPrefix(args[1], "-") {
		return args
	}
	if _, err := signals.Parse(args[1][1:]); err != nil {
		return args
	}
	args = slices.Clone(args)
	args[1] = "--signal=" + args[1][1:]
	return args
}
