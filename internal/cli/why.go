package cli

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

func whyCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "why ID", Short: "Explain why a job runs on its node", Example: "  unum why 41\n  unum why --json 41", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(runWhy(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0]))
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// runWhy is `unum why JOB`: why it runs where it runs, in prices.
func runWhy(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job string) int {
	id, err := parseJob(job)
	if err != nil {
		return fail(errOut, "why", err)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var w *api.WhyResponse
	if err := withDaemon(ctx, sock, func(c *api.Client) (err error) {
		w, err = c.Jobs.Why(ctx, &api.WhyRequest{Job: uint64(id), Json: asJSON})
		return err
	}); err != nil {
		return fail(errOut, "why", err)
	}
	if _, err := io.WriteString(out, w.Text); err != nil {
		return fail(errOut, "why", err)
	}
	return 0
}
