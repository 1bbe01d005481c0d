package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

const minuteFormat = "2006-01-02 15:04"

func statusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the results of the latest backups and verifications", Args: cobra.NoArgs,
		Long: `Show the state of the backups to each destination, as the cluster has recorded it. VERIFIED is when
unum backup verify last read all of them. The reasons for failures follow the table, and --json
adds the last ten results. The command needs an administrator.`,
		Example: "  sudo unum backup status",
	}
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), askLimit)
		defer cancel()
		return cmdenv.AskUntil(ctx, func(c *api.Client) error {
			r, err := c.Backups.Status(ctx, &api.BackupStatusRequest{})
			if err != nil {
				return err
			}
			list := view.ToBackupDestinationsJSON(r)
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), list)
			}
			return printStatus(cmd.OutOrStdout(), list)
		})
	}
	return cmd
}

func printStatus(out io.Writer, list []view.BackupDestinationJSON) error {
	minute := func(t time.Time) string {
		if t.IsZero() {
			return "-"
		}
		return t.Format(minuteFormat)
	}
	w, problems := table.New(out), ""
	fmt.Fprintln(w, "DESTINATION\tSTATE\tLAST SUCCESS\tNEXT\tSCHEDULE\tVERIFIED")
	for _, s := range list {
		name, verified := printable.String(s.Destination), minute(s.Verification.Finished)
		if s.Verification.ChecksumsOnly {
			verified += " (checksums)"
		}
		schedules := strings.Join(slices.Concat(s.Schedules, s.Verification.Schedules), ",")
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", name, s.State, minute(s.LastSuccess), minute(s.Next), cmp.Or(schedules, "-"), verified)
		for _, line := range s.Problems {
			problems += fmt.Sprintf("\n%s: %s", name, printable.String(line))
		}
	}
	if problems != "" {
		fmt.Fprintln(w, problems)
	}
	return w.Flush()
}

// strandedLimit bounds the question of StrandedWarnings, so that a removal without a quorum keeps time for its own error.
const strandedLimit = 5 * time.Second

// StrandedWarnings returns a line for each schedule of backups or verifications that cannot run without a node. It
// returns nothing if the daemon does not tell, because a health condition reports such a schedule as well.
func StrandedWarnings(ctx context.Context, c *api.Client, node ids.Node) (text string) {
	ctx, cancel := context.WithTimeout(ctx, strandedLimit)
	defer cancel()
	r, _ := c.Backups.Status(ctx, &api.BackupStatusRequest{})
	for _, d := range r.GetDestinations() {
		for _, name := range slices.Sorted(maps.Keys(d.ScheduleNodes)) {
			if ids.Node(d.ScheduleNodes[name]) == node {
				text += fmt.Sprintf("unum: warning: schedule %s for the backups in %s runs only on %v; repeat unum backup schedule on another node, with --name %[1]s --replace\n",
					name, printable.String(d.Destination), node)
			}
		}
	}
	return text
}
