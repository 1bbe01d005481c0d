package cli

import (
	"cmp"
	"context"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
)

func queueCommands() []*cobra.Command {
	return slices.Concat([]*cobra.Command{queueListCommand()}, queueChangeCommands(), []*cobra.Command{accountsCommand()})
}

// queueQuery is what unum queue is to show.
type queueQuery struct {
	jobs          []queueview.Ref
	since         *timestamppb.Timestamp
	user          string
	nodes, asJSON bool
}

func queueListCommand() *cobra.Command {
	var q queueQuery
	var all, watching bool
	var from string
	cmd := &cobra.Command{Use: "queue [ID...]", Short: "List submitted jobs, and say why they wait", Args: cobra.ArbitraryArgs,
		Long: `List the unfinished jobs of unum submit, or the named jobs in any state. 12_3 is the task with
index 3 of array 12. The pending tasks of an array share one line, as in 12_[4-100%8], where 8
is the number that may run at a time. DEMANDS apply to each node of a job. TIME is how long the
job has run, and its limit. An exclamation mark after the state means that a deadline is at risk.

` + whenHelp + `

--nodes shows each node's CPUs, memory and resources instead, as allocated/capacity.

--json prints an array of objects. Each has the keys id, jobs, state, user, name, command, cwd,
cpus, memory_bytes, node_count, priority, submitted, elapsed_seconds and starts. The keys array,
index, indexes, array_limit, tags, stdout, stderr, resources, nodes, time_limit_seconds, after,
deadline, likely_start, started, ended, reason, text, advice, at_risk, exit_code, signal,
cpu_seconds and peak_bytes appear only where they apply. An object with indexes stands for as
many tasks as jobs says, and has the array's id. The state is pending, running, suspended,
ending, completed, failed, timeout, out-of-memory, node-failed or cancelled. A held job is
pending with the reason held. With --nodes the keys are node, host, status, capacity, allocated
and labels.`,
		Example: "  unum queue\n  unum queue --watch --user ana\n  unum queue 12 15_3\n  unum queue --since yesterday --json\n  unum queue --nodes",
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			switch {
			case q.nodes && (len(args) > 0 || all || given("since") || given("user")):
				return refuse(cmd, "--nodes shows nodes, so it takes no ID, --all, --since or --user")
			case given("since") && (all || len(args) > 0):
				return refuse(cmd, "--since cannot be combined with --all or an ID")
			case given("user") && q.user == "":
				return refuse(cmd, "--user is empty: want a user's name or number")
			case all:
				q.since = timestamppb.New(time.Unix(1, 0))
			case given("since"):
				t, err := parseSince(cmd, from, time.Now())
				if err != nil {
					return err
				}
				q.since = timestamppb.New(t)
			}
			for _, arg := range args {
				ref, err := parseQueueRef(arg)
				if err != nil {
					return refuse(cmd, "%w", err)
				}
				q.jobs = append(q.jobs, ref)
			}
			show := func(out, errOut io.Writer) int { return runQueue(cmd.Context(), socket.Path(), out, errOut, q) }
			if watching {
				return cmdenv.Exit(watchPage(cmd.Context(), os.Stdout, os.Stderr, term.IsTerminal(1), show))
			}
			return cmdenv.Exit(show(os.Stdout, os.Stderr))
		}}
	f := cmd.Flags()
	f.BoolVar(&q.asJSON, "json", false, "as JSON")
	f.BoolVar(&watching, "watch", false, "refresh every second")
	f.BoolVar(&all, "all", false, "include all ended jobs that the history still has")
	f.StringVar(&from, "since", "", "include the jobs that have ended since `WHEN`")
	f.StringVar(&q.user, "user", "", "only the jobs of `USER`, a name or number")
	f.BoolVar(&q.nodes, "nodes", false, "show the capacity and allocation of the nodes")
	return cmd
}

// runQueue prints the list once. If a named job is unknown, it prints the others and fails.
func runQueue(ctx context.Context, sock string, out, errOut io.Writer, q queueQuery) (code int) {
	err := api.Connect(ctx, sock, func(c *api.Client) error {
		if q.nodes {
			return showQueueNodes(ctx, c, out, q.asJSON)
		}
		entries, unknown, err := q.entries(ctx, c)
		if err == nil {
			entries, err = ofUser(q.user, entries)
		}
		if err != nil {
			return err
		}
		for _, err := range unknown {
			code = fail(errOut, "queue", err)
		}
		if q.asJSON {
			return queueview.JSON(out, entries, time.Local, view.Command)
		}
		if len(entries) == 0 && code != 0 {
			return nil
		}
		return queueview.Table(out, entries, time.Now())
	})
	if err != nil {
		return fail(errOut, "queue", err)
	}
	return code
}

// entries returns the entries to show, and an error for each named job that does not exist.
func (q queueQuery) entries(ctx context.Context, c *api.Client) (entries []*api.QueueEntry, unknown []error, err error) {
	if len(q.jobs) == 0 {
		entries, err = queueEntries(ctx, c, &api.ListQueueRequest{Since: q.since})
		slices.SortStableFunc(entries, queueview.Compare)
		return entries, nil, err
	}
	req := &api.ListQueueRequest{}
	for _, ref := range q.jobs {
		req.Jobs = append(req.Jobs, ref.Job)
	}
	all, err := queueEntries(ctx, c, req)
	if err != nil {
		return nil, nil, err
	}
	lists, shown := map[uint64][]*api.QueueEntry{}, map[string]bool{}
	for _, e := range all {
		if lists[e.Submission] = append(lists[e.Submission], e); e.Job != e.Submission {
			lists[e.Job] = append(lists[e.Job], e)
		}
	}
	for _, ref := range q.jobs {
		if lists[ref.Job] == nil { // unknown, or a pending task of an array that is named too
			if lists[ref.Job], err = queueLister(ctx, c)(ref.Job); err != nil {
				return nil, nil, err
			}
		}
		named, err := ref.Select(lists[ref.Job])
		if err != nil {
			unknown = append(unknown, err)
		}
		for _, e := range slices.SortedStableFunc(slices.Values(named), queueview.Compare) {
			if id := queueview.Label(e); !shown[id] {
				entries, shown[id] = append(entries, e), true
			}
		}
	}
	return entries, unknown, nil
}

func showQueueNodes(ctx context.Context, c *api.Client, out io.Writer, asJSON bool) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	r, err := c.Queue.Nodes(ctx, &api.QueueNodesRequest{})
	if err != nil {
		return err
	}
	slices.SortFunc(r.Nodes, func(a, b *api.QueueNode) int { return cmp.Compare(a.Node, b.Node) })
	if asJSON {
		return queueview.NodeJSON(out, r.Nodes)
	}
	return queueview.NodeTable(out, r.Nodes)
}
