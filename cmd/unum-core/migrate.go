package main

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
)

func migrateCommand() *cobra.Command {
	var asJSON bool
	var to, method string
	cmd := &cobra.Command{Use: "migrate ID [NODE]", Short: "Move a running job to another node", Args: cobra.RangeArgs(1, 2),
		Long: `Move a running job to another node, with all its processes, open files, locks and streams.
It stands still for a moment, and goes on where it was. If the move fails it goes on at its old node.
unum ps shows which jobs can move, and unum why says why one cannot.

If the move may change the job's result, for example because /unum has another device number on the
new node, the command moves the job and prints a warning.`,
		Example: "  unum migrate 41 n3\n  unum migrate 41 --to cheapest\n  unum migrate --json 41 gamma",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 && to != "" {
				return errs.E(errs.Invalid, "", "", "a node and --to are both given: say one")
			}
			if len(args) == 1 && to == "" {
				return errs.E(errs.Invalid, "", "", "say where it is to go: a node, or --to cheapest").WithRemedy("unum migrate %s --to cheapest", args[0])
			}
			if len(args) == 2 {
				to = args[1]
			}
			return exit(jobs.Migrate(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], to, method))
		}}
	cmd.Flags().StringVar(&to, "to", "", "the node, or cheapest: the other node where it costs least")
	cmd.Flags().StringVar(&method, "method", "", "straight: its memory goes while it stands still; lazy: after it runs again (default: by its size)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
