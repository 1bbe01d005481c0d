package main

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/control/socket"
)

func psCommand() *cobra.Command {
	var asJSON, all, watch, forget bool
	cmd := &cobra.Command{Use: "ps [--forget ID...]", Short: "List the jobs of all nodes", Example: "  unum ps\n  unum ps --watch\n  unum ps --all --json\n  unum ps --forget 41 42",
		Args: func(cmd *cobra.Command, args []string) error {
			if forget {
				return cobra.MinimumNArgs(1)(cmd, args)
			}
			return cobra.NoArgs(cmd, args)
		},
		Long: `List the jobs of all nodes, the newest last. What a running job has started stands below
it. A number behind the state, as in running(2), is the incarnation of a job that was started again
(unum run --restart). Behind that of a job that did not end well stands its exit code or the
signal that ended it, as in exited:3 and exited:SIGTERM.

--json prints an array of objects, in the order of their numbers, with id, parent, node, home,
state, stopped, incarnation, user, name, command, cpu_seconds, rss_bytes, started, ended,
detached, exit_code and past, which is what became of the incarnation before; parent, name,
ended, exit_code and past where there are such, stopped where a running job is.

--forget forgets jobs that have ended, and what they have printed (unum logs). By itself that
goes after 30 days, and sooner where a node has little space left.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if forget {
				return exit(jobs.Forget(cmd.Context(), socket.Path(), os.Stderr, args))
			}
			if watch {
				return exit(jobs.Watch(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, all, term.IsTerminal(1)))
			}
			return exit(jobs.PS(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, all))
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.Flags().BoolVar(&all, "all", false, "finished ones too")
	cmd.Flags().BoolVar(&watch, "watch", false, "again every second")
	cmd.Flags().BoolVar(&forget, "forget", false, "forget these jobs, which have ended, and their output")
	return cmd
}
