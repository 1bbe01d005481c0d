package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func accountsCommand() *cobra.Command {
	var from, until, by, user string
	var asJSON, asCSV bool
	cmd := &cobra.Command{Use: "usage", Short: "Show what jobs have used, and its cost",
		Long: `Show the number of jobs that ended, the CPU-hours, GiB-hours of memory and GPU-hours that jobs
used, and their cost. A submitted job counts with what was allocated to it, and any other job
with its processor time. The cost is the sum of the hours times the present rates (unum usage rates).

` + whenHelp + `
Accounts are kept by the hour, so --since and --until are rounded down to a whole hour of UTC.

--by job lists the submitted jobs that ended in the period, as far as the history still has them,
and without --until also those that run. Each counts in full, even if it began before the period.

--json and --csv give seconds instead of hours, and no total. The keys or columns are user, day or
month (with --by job: job, user, name and state), then jobs, cpu_seconds, memory_gib_seconds,
gpu_seconds and cost. In CSV, an apostrophe precedes a name that a spreadsheet would take for a formula.`,
		Example: "  unum usage\n  unum usage --since 30d --by day --user ana\n  unum usage --since 2026-03 --until 2026-04 --by job --csv",
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case asJSON && asCSV:
				return refuse(cmd, "want --json or --csv, not both")
			case !slices.Contains([]string{"user", "day", "month", "job"}, by):
				return refuse(cmd, "--by %q: want user, day, month or job", by)
			case cmd.Flags().Changed("user") && user == "":
				return refuse(cmd, "--user is empty: want a user's name or number")
			}
			period, err := accountsPeriod(cmd, from, until, by != "job")
			if err != nil {
				return err
			}
			var report *queueview.Report
			err = cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				if report, err = accountsReport(ctx, c, period, by, user); err != nil {
					return err
				}
				stored, err := readRates(ctx, c)
				if report.Rates = &stored.rates; stored.unusable != nil {
					report.Rates = nil
					fmt.Fprintf(os.Stderr, "unum: usage: costs are omitted: %v\n", stored.unusable)
				}
				return err
			})
			switch {
			case err != nil:
				return errs.Wrap(err, "usage", "")
			case asJSON:
				return report.JSON(os.Stdout)
			case asCSV:
				return report.CSV(os.Stdout)
			}
			return report.Table(os.Stdout)
		}}
	f := cmd.Flags()
	f.StringVar(&from, "since", "monday", "the period begins at `WHEN`")
	f.StringVar(&until, "until", "now", "the period ends just before `WHEN`")
	f.StringVar(&by, "by", "user", "one line for each `KEY`: user, day, month or job")
	f.StringVar(&user, "user", "", "only the jobs of `USER`, a name or number")
	f.BoolVar(&asJSON, "json", false, "as JSON")
	f.BoolVar(&asCSV, "csv", false, "as CSV")
	cmd.AddCommand(accountsRatesCommand(), limitCommand())
	return cmd
}

// accountsPeriod reads --since and --until.
func accountsPeriod(cmd *cobra.Command, from, until string, wholeHours bool) (p queueview.Period, err error) {
	now := time.Now()
	if p.Since, err = parseSince(cmd, from, now); err != nil {
		return p, err
	}
	end, err := queueview.ParseWhen(until, now)
	if err != nil {
		return p, refuse(cmd, "--until %w", err)
	}
	if end.Before(now) {
		p.Until = end
	}
	if p.Empty() {
		return p, refuse(cmd, "the period %v is empty: --since %q must be before --until %q", p, from, until)
	}
	if !wholeHours {
		return p, nil
	}
	if p.Hours().Empty() {
		return p, refuse(cmd, "the period %v lies within one hour, and accounts are kept by the hour", p)
	}
	return p.Hours(), nil
}

func accountsReport(ctx context.Context, c *api.Client, p queueview.Period, by, user string) (*queueview.Report, error) {
	if by == "job" {
		entries, err := queueEntries(ctx, c, &api.ListQueueRequest{Since: timestamppb.New(p.Since)})
		if err == nil {
			entries, err = ofUser(user, entries)
		}
		return queueview.ByJob(entries, p), err
	}
	req := &api.AccountsRequest{Since: timestamppb.New(p.Since)}
	if !p.Until.IsZero() {
		req.Until = timestamppb.New(p.Until)
	}
	var accounts []*api.Account
	parts, err := c.Queue.Accounts(ctx, req)
	for err == nil {
		var part *api.AccountsResponse
		part, err = parts.Recv()
		accounts = append(accounts, part.GetAccounts()...)
	}
	if err != io.EOF {
		return nil, err
	}
	names := map[uint32]string{}
	for _, a := range accounts {
		a.User = view.User(names, &api.Job{User: a.User, Uid: a.Uid})
	}
	accounts, err = ofUser(user, accounts)
	return queueview.Sum(accounts, by, p), err
}

// storedRates is the setting for the rates.
type storedRates struct {
	rates    queueview.Rates // the defaults, if none are set or they are unusable
	revision uint64          // 0: none are set
	unusable error           // unum record put can store any value
}

func readRates(ctx context.Context, c *api.Client) (storedRates, error) {
	s := storedRates{rates: queueview.DefaultRates()}
	r, err := c.Record.Get(ctx, &api.GetRequest{Key: queueview.RatesKey})
	if errs.Has(err, errs.NotFound) {
		return s, nil
	}
	if err != nil {
		return s, errs.Wrap(err, "read the rates", "")
	}
	s.revision = r.Key.GetMod()
	if rates, err := s.rates.With(string(r.Key.GetValue())); err == nil {
		s.rates = rates
	} else {
		s.unusable = errs.E(errs.Invalid, "", "", "the value of %s is unusable: %w", queueview.RatesKey, err).WithRemedy("sudo unum usage rates %v", s.rates)
	}
	return s, nil
}

func accountsRatesCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "rates [cpu=N] [memory=N] [gpu=N]", Short: "Show or set the rates for costs", Args: cobra.ArbitraryArgs,
		Long: `Show or set the cost of one CPU-hour, one GiB-hour of memory and one GPU-hour, in a currency of
your choice. The defaults are ` + queueview.DefaultRates().String() + `. Setting rates needs an administrator, and
keeps those that you do not name. The rates apply to past usage too. They do not affect scheduling.`,
		Example: "  unum usage rates\n  unum usage rates cpu=1 memory=0.25 gpu=10",
		RunE: func(cmd *cobra.Command, args []string) error {
			changes := strings.Join(args, " ")
			if _, err := queueview.DefaultRates().With(changes); err != nil && len(args) > 0 {
				return refuse(cmd, "%w", err)
			}
			var rates queueview.Rates
			err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				stored, err := readRates(ctx, c)
				if rates = stored.rates; err != nil || len(args) == 0 {
					return cmp.Or(err, stored.unusable)
				}
				if rates, err = rates.With(changes); err != nil {
					return err
				}
				_, err = c.Record.Put(ctx, &api.PutRequest{Key: queueview.RatesKey, Value: []byte(rates.String()), Expect: &stored.revision})
				return errs.Wrap(err, "set the rates", "")
			})
			switch {
			case err != nil:
				return err
			case asJSON:
				return cmdenv.JSON(os.Stdout, rates)
			}
			_, err = fmt.Println(rates)
			return err
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
