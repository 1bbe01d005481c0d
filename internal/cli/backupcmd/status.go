package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

const minuteFormat = "2006-01-02 15:04"

type statusJSON struct {
	Destination string        `json:"destination"`
	State       string        `json:"state"` // ok, failed, overdue or planned
	Overdue     bool          `json:"overdue"`
	Failure     string        `json:"failure,omitempty"`
	Schedules   []string      `json:"schedules,omitempty"`
	LastSuccess time.Time     `json:"last_success,omitzero"`
	Next        time.Time     `json:"next,omitzero"`
	Results     []attemptJSON `json:"results,omitempty"`
}

type attemptJSON struct {
	ID      string    `json:"id,omitempty"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	Bytes   uint64    `json:"bytes"`
	Error   string    `json:"error,omitempty"`
}

func statusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the results of the latest backups", Args: cobra.NoArgs,
		Long: `Show the state of the backups to each destination, as the cluster has recorded it. The reasons for
failures follow the table, and --json adds the last ten results. The command needs an administrator.`,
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
			list := []statusJSON{}
			for _, d := range r.Destinations {
				list = append(list, toStatusJSON(d))
			}
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), list)
			}
			return printStatus(cmd.OutOrStdout(), list)
		})
	}
	return cmd
}

func toStatusJSON(d *api.BackupDestination) statusJSON {
	at := func(t *timestamppb.Timestamp) time.Time {
		if t == nil {
			return time.Time{}
		}
		return t.AsTime().Local()
	}
	s := statusJSON{Destination: d.Destination, State: "ok", Overdue: d.Overdue, Failure: d.Failure, Schedules: d.Schedules, LastSuccess: at(d.LastSuccess), Next: at(d.Next)}
	switch {
	case d.Failure != "":
		s.State = "failed"
	case d.Overdue:
		s.State = "overdue"
	case d.LastSuccess == nil:
		s.State = "planned"
	}
	for _, r := range d.Results {
		s.Results = append(s.Results, attemptJSON{r.Id, at(r.Started), at(r.Ended), r.Bytes, r.Error})
	}
	return s
}

func printStatus(out io.Writer, list []statusJSON) error {
	minute := func(t time.Time) string {
		if t.IsZero() {
			return "-"
		}
		return t.Format(minuteFormat)
	}
	w, failures := table.New(out), ""
	fmt.Fprintln(w, "DESTINATION\tSTATE\tLAST SUCCESS\tNEXT\tSCHEDULE")
	for _, s := range list {
		name := printable.String(s.Destination)
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", name, s.State, minute(s.LastSuccess), minute(s.Next), cmp.Or(strings.Join(s.Schedules, ","), "-"))
		if s.Failure != "" {
			failures += fmt.Sprintf("\n%s: %s", name, printable.String(s.Failure))
		}
	}
	if failures != "" {
		fmt.Fprintln(w, failures)
	}
	return w.Flush()
}
