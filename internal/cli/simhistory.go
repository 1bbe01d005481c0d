package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/lab/schedsim"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// replayLimit bounds a replay to about what a user will wait for.
	replayLimit = 2 * time.Minute
	// maxPeriodDays bounds --history, far above the year for which history is kept.
	maxPeriodDays = 10_000
)

// replayOmits says what every replay leaves out.
const replayOmits = `The replay leaves out dependencies (a job arrives when those it waited for really ended), holds,
deadlines, labels, node failures and load from outside Unum. Jobs of unum run have a history only
among the cluster's last 1,000 jobs, and their waiting for I/O counts as actual slowdown.`

// simHistoryJSON is the part of unum sim --json that describes a history.
type simHistoryJSON struct {
	Since    time.Time        `json:"since"`
	Queued   int              `json:"submitted_jobs"`
	Run      int              `json:"run_jobs"`
	Nodes    int              `json:"nodes"`
	Slowdown float64          `json:"actual_slowdown"`
	Omitted  schedsim.Omitted `json:"omitted"`
}

// parsePeriod reads a positive duration, which may begin with days.
func parsePeriod(text string) (time.Duration, bool) {
	days := 0.0
	if number, rest, ok := strings.Cut(text, "d"); ok {
		var err error
		if days, err = strconv.ParseFloat(number, 64); err != nil || !(days >= 0 && days <= maxPeriodDays) {
			return 0, false
		}
		text = cmp.Or(rest, "0")
	}
	d, err := units.ParseDuration(text)
	period := d + time.Duration(days*24*float64(time.Hour))
	return period, err == nil && d >= 0 && period > 0
}

// simHistory is unum sim --history.
func simHistory(cmd *cobra.Command, period string, ps []policy.Policy, plot string, asJSON bool) error {
	for _, flag := range []string{"preset", "trace", "machines", "scenarios", "seed"} {
		if cmd.Flags().Changed(flag) {
			return refuse(cmd, "give either --history or --%s, not both", flag)
		}
	}
	d, ok := parsePeriod(period)
	if !ok {
		return refuse(cmd, "--history %.40q: want a period such as 7d, 12h or 1d12h, of at most %d days", period, maxPeriodDays)
	}
	since := time.Now().Add(-d)
	var h *schedsim.History
	err := cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) (err error) {
		h, err = schedsim.ReadHistory(ctx, c, since)
		return err
	})
	if err != nil {
		return err
	}
	out, err := h.Replay(cmd.Context(), ps, replayLimit, progressBar(len(ps)))
	if err != nil {
		return err
	}
	title := fmt.Sprintf("Jobs since %s: %d submitted and %d of unum run. Nodes: %d.", since.Format("2006-01-02 15:04"), h.Queued, h.Run, len(h.Scenario.Machines))
	if plot != "" {
		if err := writeFile(plot, func(f io.Writer) error { return schedsim.Plot(cmd.Context(), f, plot, title, out, h.Scenario) }); err != nil {
			return err
		}
	}
	if asJSON {
		return cmdenv.JSON(os.Stdout, simJSON{Scenarios: 1, Policies: simPoliciesJSON(out),
			History: &simHistoryJSON{since.UTC().Truncate(time.Second), h.Queued, h.Run, len(h.Scenario.Machines), h.Slowdown, h.Omitted}})
	}
	return printReplay(os.Stdout, title, h, out)
}

func printReplay(w io.Writer, title string, h *schedsim.History, out []schedsim.Outcome) error {
	t := table.New(w)
	fmt.Fprintf(t, "%s\n\nPOLICY\tSLOWDOWN\tMIGRATIONS\n(actual)\t%.3f\t-\n", title, h.Slowdown)
	for _, o := range out {
		fmt.Fprintf(t, "%s\t%.3f\t%d\n", o.Policy, o.Mean, o.Moves)
	}
	fmt.Fprintln(t)
	if omitted := h.Omitted.String(); omitted != "" {
		fmt.Fprintf(t, "Jobs not replayed: %s.\n", omitted)
	}
	fmt.Fprintln(t, replayOmits)
	if slices.ContainsFunc(out, func(o schedsim.Outcome) bool { return o.Policy != schedsim.Queue }) {
		fmt.Fprintln(t, "Only queue makes jobs wait for CPUs, memory and GPUs; the others start each job at once.")
	}
	return t.Flush()
}
