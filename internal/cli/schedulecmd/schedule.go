// Package schedulecmd implements unum schedule.
package schedulecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/jobflags"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "schedule", Short: "Run jobs and take snapshots at set times",
		Long: `Manage schedules. At each planned time, a schedule submits one job in the whole cluster, or takes a
snapshot of a volume. Each user has separate names. The commands need a server node.`,
		Example: "  unum schedule add '0 3 * * *' -- ./report.sh\n  unum schedule list",
	}
	root.AddCommand(addCommand(), listCommand(),
		change(api.SchedulesClient.Run, &cobra.Command{Use: "run NAME", Short: "Run a schedule now", ValidArgsFunction: names,
			Long:    "Request an extra run, without waiting for it. unum schedule list shows its result.",
			Example: "  unum schedule run report"}),
		change(api.SchedulesClient.Remove, &cobra.Command{Use: "remove NAME", Aliases: []string{"rm"}, Short: "Remove a schedule", ValidArgsFunction: names,
			Long:    "Remove a schedule. A job that it has submitted continues, and its snapshots stay.",
			Example: "  unum schedule remove report\n  sudo unum schedule remove report --user ana"}))
	return root
}

// names completes the names of schedules.
var names = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	r, err := c.Schedules.List(ctx, &api.ListSchedulesRequest{})
	for _, s := range r.GetSchedules() {
		out = append(out, cobra.CompletionWithDesc(s.Name, s.When))
	}
	return out, err
})

func addCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add WHEN [flags] [-- COMMAND [ARG...]]", Short: "Add a schedule", Args: cobra.MinimumNArgs(1),
		Long: `Add a schedule, and print its name and next run. WHEN is five crontab fields in quotes,
'MINUTE HOUR DAY MONTH WEEKDAY', or @hourly, @daily, @weekly, @monthly or @yearly.

The command runs as a queued job of yours, in the current directory or --dir, which should be in
/unum. Symbolic links in its path are followed at each run. Of your environment it gets only basic
variables such as PATH and HOME; add others with --env.

A time that the start of summer time skips runs at the change, and one that its end repeats runs once.
After an outage, one run makes up for all missed ones. A run is skipped while the previous job waits or runs.

With --snapshot, an administrator schedules snapshots instead. After each successful one, the schedule
deletes its own older snapshots beyond --keep. With a quoted pattern instead of a name, it does so
in every matching volume that has changed since the schedule's last snapshot there.`,
		Example: `  unum schedule add '0 3 * * *' -- ./report.sh
  unum schedule add '*/15 8-18 * * mon-fri' --name poll --tz Europe/Berlin --time 10m -- ./poll
  sudo unum schedule add @daily --snapshot home --keep 14
  sudo unum schedule add @hourly --name hourly --snapshot 'home-*' --keep 24`,
	}
	var spec Spec
	fs := cmd.Flags()
	fs.SortFlags = false
	fs.StringVar(&spec.TZ, "tz", "", "time `ZONE`, such as Europe/Berlin (default: this machine's)")
	fs.StringVar(&spec.Snapshot, "snapshot", "", "take snapshots of this `VOLUME`, or of all that match a pattern")
	fs.Uint32Var(&spec.Keep, "keep", 0, "keep the schedule's newest `N` snapshots")
	fs.BoolVar(&spec.Alone, "alone", false, "with --snapshot: leave out the volumes that are inside those")
	replace := fs.Bool("replace", false, "replace your schedule of that name, if there is one")
	dryRun := fs.Bool("dry-run", false, "check the schedule and show its next run, without adding it")
	asJSON := fs.Bool("json", false, "as JSON")
	jobFlags := jobflags.Record(fs, jobopt.Schedule)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 && cmd.ArgsLenAtDash() != 1 { // otherwise the command's flags could pass for ours
			return errors.New("put the time in quotes and -- before the command, as in: unum schedule add '0 3 * * *' -- COMMAND")
		}
		spec.When, spec.Command = args[0], args[1:]
		for _, f := range *jobFlags {
			if f[0] == "name" { // a schedule of snapshots has one too
				spec.Name = f[1]
			} else {
				spec.Flags = append(spec.Flags, f)
			}
		}
		req, err := spec.Request(cmd.Context(), *dryRun, cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		req.Replace = *replace
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.Schedules.Add(ctx, req)
			if err != nil {
				return err
			}
			if r.Warning != "" {
				fmt.Fprintln(cmd.ErrOrStderr(), "unum:", r.Warning)
			}
			s, verb := view.ToScheduleJSON(r.Schedule), "runs"
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), s)
			}
			if *dryRun {
				verb = "would run"
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "schedule %s %s next at %s (%s)\n", s.Name, verb, minute(s.Next), s.TZ)
			return err
		})
	}
	return cmd
}

type method func(api.SchedulesClient, context.Context, *api.ScheduleRequest, ...grpc.CallOption) (*api.ScheduleResponse, error)

// change makes cmd call a method for the schedule that its argument names.
func change(call method, cmd *cobra.Command) *cobra.Command {
	user := cmd.Flags().String("user", "", "act for this `USER`, given by name or cluster UID (administrators only)")
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("user") && *user == "" { // an unset shell variable must not select root's schedule
			return errors.New("--user needs a value")
		}
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			_, err := call(c.Schedules, ctx, &api.ScheduleRequest{Name: api.Text(args[0]), User: api.Text(*user)})
			return err
		})
	}
	return cmd
}

func listCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the schedules", Args: cobra.NoArgs,
		Long: `List your schedules with their next and last runs, each in its own time zone. Administrators see all
users' schedules. The reasons for failures follow the table, and unum logs JOB shows a run's output.`,
		Example: "  unum schedule list\n  unum schedule list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Schedules.List(ctx, &api.ListSchedulesRequest{})
				if err != nil {
					return err
				}
				list := []view.ScheduleJSON{}
				for _, s := range r.Schedules {
					list = append(list, view.ToScheduleJSON(s))
				}
				if asJSON {
					return cmdenv.JSON(cmd.OutOrStdout(), list)
				}
				return printTable(cmd.OutOrStdout(), list)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func printTable(out io.Writer, list []view.ScheduleJSON) error {
	w, problems := table.New(out), ""
	fmt.Fprintln(w, "NAME\tUSER\tWHEN\tZONE\tNEXT\tLAST\tRESULT\tJOB\tDIRECTORY\tACTION")
	for _, s := range list {
		job, user := "-", printable.String(s.User)
		if s.Last.Job != 0 {
			job = fmt.Sprint(s.Last.Job)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", s.Name, user, s.When, s.TZ, minute(s.Next), minute(s.Last.Planned),
			cmp.Or(s.Last.Result, "-"), job, cmp.Or(printable.String(s.Dir), "-"), printable.String(s.Action))
		if s.Problem != "" {
			problems += fmt.Sprintf("\n%s/%s: %s", user, s.Name, printable.String(s.Problem))
		}
	}
	if problems != "" {
		fmt.Fprintln(w, problems)
	}
	return w.Flush()
}

func minute(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format("2006-01-02 15:04")
}
