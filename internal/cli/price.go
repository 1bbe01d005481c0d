package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

func priceCommands() []*cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "price", Short: "Show what a CPU, memory and network cost on each node", Args: cobra.NoArgs,
		Long: `Show what one more CPU, GiB of memory and MB/s of network cost on each node now, under the
cluster's placement policy. JOB is the whole price of a job that states no demands, and the node
that wins such a job is marked cheapest.

Under the default policy, a price of 1 means that the new job and those already on the node
together lose about one CPU of the fastest kind. Under e-pvm, d-pvm and e-mosix, prices have no
unit and only compare nodes; the other policies have no prices.

A node has no prices while it is down, drained or leaving, or while its load is stale. This
command does not know the ages of running jobs, so under the default policy a node with old jobs
is cheaper than shown. unum why ID shows the exact prices by which a job was placed.`,
		Example: "  unum price\n  unum price --json | jq -r '.nodes[] | select(.cheapest).host'",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var loads *api.LoadsResponse
			var st *api.StatusResponse
			err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
				if st, err = c.Node.Status(ctx, &api.StatusRequest{}); err == nil { // first, because it may be slow
					loads, err = c.Node.Loads(ctx, &api.LoadsRequest{})
				}
				return err
			})
			if err != nil {
				return err
			}
			list := newPriceList(st.Members, loads)
			if asJSON {
				return cmdenv.JSON(os.Stdout, list)
			}
			return list.print(os.Stdout)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return []*cobra.Command{cmd}
}

// priceList is what unum price --json prints.
type priceList struct {
	Policy policy.Policy `json:"policy"`
	Priced bool          `json:"priced"`
	Nodes  []nodePrices  `json:"nodes"`
	Notes  []string      `json:"notes,omitempty"`
}

// nodePrices is one node of a priceList. A price that does not exist is null.
type nodePrices struct {
	Node     string   `json:"node"`
	Host     string   `json:"host"`
	Status   string   `json:"status"` // up, down, drained, reserved, leaving or stale
	CPU      *float64 `json:"cpu"`
	Memory   *float64 `json:"memory_gib"`
	Network  *float64 `json:"network_mb_second"`
	Job      *float64 `json:"job"`
	Cheapest bool     `json:"cheapest"`
	Refused  string   `json:"refused,omitempty"` // why the node takes no ordinary job from this one, although it is up
}

func newPriceList(members []*api.Member, r *api.LoadsResponse) priceList {
	in := policy.Inputs{Policy: policy.Policy(r.Policy).Known(), Home: ids.Node(r.Node), Limit: r.Limit, Loads: load.FromAPI(r.Loads)}
	list := priceList{Policy: in.Policy, Priced: in.Policy.Priced(), Nodes: []nodePrices{}}
	loads := map[ids.Node]*policy.Load{}
	for i := range in.Loads {
		loads[in.Loads[i].Node] = &in.Loads[i]
	}
	processor := runtime.GOARCH // an ordinary job runs only on its home's architecture
	if l := loads[in.Home]; l != nil {
		processor = l.Runs()
	}
	quotes, cheapest := quoteByProcessor(in)
	for _, m := range members {
		if m.Role != "store" { // the others run no jobs
			continue
		}
		id := ids.Node(m.Id)
		row, l := nodePrices{Node: id.String(), Host: m.Hostname, Status: "up"}, loads[id]
		switch {
		case l != nil && (!l.Stale() || id == in.Home):
			if l.Runs() != processor {
				row.Refused = policy.OtherProcessor(l.Runs(), processor)
			}
			row.Cheapest = id == cheapest[processor]
			if q, ok := quotes[id]; ok {
				row.set(q)
			}
		case m.Power != "":
			row.Status = m.Power
		case !m.Alive:
			row.Status = "down"
		case slices.Contains(r.Drained, m.Id):
			row.Status = "drained"
		case m.Reserved:
			row.Status = "reserved"
		case m.State == "leaving":
			row.Status = "leaving"
		default:
			row.Status = "stale"
		}
		list.Nodes = append(list.Nodes, row)
	}
	list.Notes = priceNotes(in, quotes, cheapest[processor], processor)
	return list
}

// quoteByProcessor prices each node for a job of its own architecture, and returns the cheapest of each architecture.
func quoteByProcessor(in policy.Inputs) (quotes map[ids.Node]policy.Quote, cheapest map[string]ids.Node) {
	if !in.Policy.Priced() {
		return nil, nil
	}
	quotes, cheapest = map[ids.Node]policy.Quote{}, map[string]ids.Node{}
	byProcessor := map[string][]policy.Quote{}
	for _, l := range in.Loads {
		p := l.Runs()
		if byProcessor[p] == nil {
			in.Demand.Processor = p
			byProcessor[p], cheapest[p] = policy.Quotes(in)
		}
		if i := slices.IndexFunc(byProcessor[p], func(q policy.Quote) bool { return q.Node == l.Node }); i >= 0 {
			quotes[l.Node] = byProcessor[p][i]
		}
	}
	return quotes, cheapest
}

func (n *nodePrices) set(q policy.Quote) {
	if q.Refused != "" {
		n.Refused = q.Refused
		return
	}
	of := func(resource string) *float64 {
		if x, ok := q.Units.Of(resource); ok {
			return &x
		}
		return nil
	}
	n.CPU, n.Memory, n.Network, n.Job = of(policy.CPU), of(policy.Memory), of(policy.Network), &q.Total
}

// priceNotes explains what the table alone would misrepresent.
func priceNotes(in policy.Inputs, quotes map[ids.Node]policy.Quote, cheapest ids.Node, processor string) (notes []string) {
	switch {
	case !in.Policy.Priced():
		return []string{fmt.Sprintf("The policy %s has no prices. The default policy has them: unum policy set unum.", in.Policy)}
	case cheapest == 0:
		return []string{"No node can take a job now."}
	case in.Policy == policy.DPVM:
		notes = append(notes, "The policy d-pvm ignores demands: a job pays the price under GiB whatever memory it needs.")
	case in.Policy == policy.Unum && len(in.Loads) > policy.Few:
		notes = append(notes, fmt.Sprintf("With more than %d nodes, each placement compares only a sample of them.", policy.Few))
	}
	if slices.ContainsFunc(in.Loads, func(l policy.Load) bool {
		q := quotes[l.Node]
		return l.Runs() == processor && q.Refused == "" && q.Total < quotes[cheapest].Total
	}) {
		notes = append(notes, fmt.Sprintf("Prices within %g count as equal. This node wins a tie; otherwise a draw decides.", policy.Tie))
	}
	return notes
}

func (p priceList) print(out io.Writer) error {
	cell := func(x *float64) string {
		if x == nil {
			return "-"
		}
		return fmt.Sprintf("%.4f", *x)
	}
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tCPU\tGiB\tMB/s\tJOB\tSTATUS")
	for _, n := range p.Nodes {
		status := n.Status
		switch {
		case n.Cheapest:
			status += ", cheapest"
		case n.Refused != "":
			status += ", but " + printable.String(n.Refused)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", n.Node, printable.String(n.Host), cell(n.CPU), cell(n.Memory), cell(n.Network), cell(n.Job), status)
	}
	if p.Priced {
		fmt.Fprintf(w, "Prices of the policy %s.\n", p.Policy)
	}
	for _, note := range p.Notes {
		fmt.Fprintln(w, note)
	}
	return w.Flush()
}
