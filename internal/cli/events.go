package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// eventsEvery is how often unum events --follow asks the daemon.
const eventsEvery = time.Second

func eventsCommand() *cobra.Command {
	var p eventPrinter
	cmd := &cobra.Command{Use: "events", Short: "Show outages, freezes, restarts, failovers and repairs", Args: cobra.NoArgs,
		Long: `Show what has happened in the cluster and why, oldest first. The command also works without a
majority. Events of a node that was cut off arrive when it returns, with their original times.

` + whenHelp,
		Example: "  unum events --since 2h\n  unum events -f --json"}
	follow := cmd.Flags().BoolP("follow", "f", false, "keep printing new events, also across restarts of the daemon")
	since := cmd.Flags().String("since", "", "only events since `WHEN`")
	cmd.Flags().BoolVar(&p.asJSON, "json", false, "as JSON, one event on each line")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flag("since").Changed {
			t, err := parseSince(cmd, *since, time.Now())
			if err != nil {
				return err
			}
			p.req.Since = timestamppb.New(t)
		}
		p.out, p.errOut = cmd.OutOrStdout(), cmd.ErrOrStderr()
		if err := p.poll(cmd.Context()); err != nil || !*follow {
			return err
		}
		return p.follow(cmd.Context())
	}
	return cmd
}

// eventPrinter prints each event once.
type eventPrinter struct {
	out, errOut io.Writer
	asJSON      bool

	req    api.ListEventsRequest
	unsent map[uint64]bool // events that were printed before they were stored
	stale  bool
}

func (p *eventPrinter) follow(ctx context.Context) error {
	for away := false; clock.Sleep(ctx, eventsEvery); {
		err := p.poll(ctx)
		switch {
		case err == nil, ctx.Err() != nil:
		case !errs.Unanswered(err):
			return err
		case !away:
			fmt.Fprintf(p.errOut, "unum: waiting for the daemon: %s\n", errs.Line(err))
		}
		away = err != nil
	}
	return nil
}

func (p *eventPrinter) poll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return cmdenv.Connect(ctx, func(c *api.Client) error {
		resp, err := c.Events.List(ctx, &p.req)
		if err != nil {
			return err
		}
		return p.print(resp)
	})
}

func (p *eventPrinter) print(resp *api.ListEventsResponse) (err error) {
	if resp.Stale && !p.stale {
		fmt.Fprintln(p.errOut, "unum: too few storage nodes answer, so recent events of other nodes may be missing")
	}
	printed := p.unsent
	p.req.After, p.stale, p.unsent = resp.Cursor, resp.Stale, map[uint64]bool{}
	for _, e := range resp.Events {
		switch p.unsent[e.Id] = e.Unsent; {
		case printed[e.Id], err != nil:
		case p.asJSON:
			err = json.NewEncoder(p.out).Encode(view.ToEventJSON(e))
		default:
			_, err = io.WriteString(p.out, eventLine(e))
		}
	}
	return err
}

func eventLine(p *api.ClusterEvent) string {
	e := view.ToEventJSON(p)
	return fmt.Sprintf("%s  %-17s  %s\n", e.Time.Format(time.DateTime), e.Kind, e.Summary())
}

// jobHistory returns a job's freezes and restarts, for unum why.
func jobHistory(ctx context.Context, c *api.Client, job uint64) (text string) {
	resp, _ := c.Events.List(ctx, &api.ListEventsRequest{Job: job})
	for i, e := range resp.GetEvents() {
		if i == 0 {
			text = "\nevents of this job:\n"
		}
		e.Jobs, e.Count = []uint64{job}, 1
		text += eventLine(e)
	}
	return text
}
