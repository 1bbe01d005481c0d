package cli

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

func whyCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "why ID", Short: "Explain why a job waits, or why it runs on its node", Args: cobra.ExactArgs(1),
		Long: `Explain why a job runs on its node. For a submitted job that waits, give the main reason and, if
they are known, its likely start and what would make it start sooner. 12_3 is the task with
index 3 of array 12. The text ends with the job's freezes and restarts, and their causes.`,
		Example: "  unum why 41\n  unum why 12_3\n  unum why --json 41",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runWhy(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0]))
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// runWhy is `unum why JOB`.
func runWhy(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job string) int {
	ref, err := parseQueueRef(job)
	if err != nil {
		return fail(errOut, "why", err)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var w *api.WhyResponse
	if err := api.Connect(ctx, sock, func(c *api.Client) error {
		id, err := ref.Resolve(queueLister(ctx, c))
		if err == nil {
			w, err = c.Jobs.Why(ctx, &api.WhyRequest{Job: id, Json: asJSON})
		}
		if err == nil && !asJSON {
			w.Text += jobHistory(ctx, c, id)
		}
		return err
	}); err != nil {
		return fail(errOut, "why", err)
	}
	if _, err := io.WriteString(out, w.Text); err != nil {
		return fail(errOut, "why", err)
	}
	return 0
}
