package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// topEvery is how often unum top looks, topLimit how long it waits for what it sees.
const (
	topEvery = time.Second
	topLimit = 5 * time.Second
)

func topCommand() *cobra.Command {
	return &cobra.Command{Use: "top", Short: "Watch nodes, prices, jobs and file system activity", Args: cobra.NoArgs,
		Long: `Watch nodes, prices, jobs and file system activity. Press q to quit, and the arrow and page
keys to scroll the jobs. If the output is not a terminal, it is printed once.

PRICE is the estimated cost of one more job on a node, if the job gives no --cpus or --mem.
A job goes to the cheapest node. FILE OPS is the node's requests per second to /unum, and READ and
WRITTEN are its throughput there. All three exclude requests that the kernel answers from its cache.`,
		Example: "  unum top\n  unum top | grep n2",
		RunE: cmdenv.Run(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			first, err := look(cmd.Context(), c)
			if err != nil {
				return err
			}
			t := &top{ctx: cmd.Context(), c: c, now: first}
			if term.IsTerminal(0) && term.IsTerminal(1) {
				if _, err := tea.NewProgram(t, tea.WithContext(cmd.Context()), tea.WithoutSignalHandler()).Run(); err != nil && cmd.Context().Err() == nil {
					return errs.Wrap(err, "top", "")
				}
				return t.err
			}
			if !clock.Sleep(cmd.Context(), topEvery) { // rates need two looks
				return context.Cause(cmd.Context())
			}
			if t.Update(t.look()); t.err != nil {
				return t.err
			}
			_, err = io.WriteString(os.Stdout, t.page())
			return err
		})}
}

// topView is what the cluster was like at a moment.
type topView struct {
	at    time.Time
	st    *api.StatusResponse
	loads *api.LoadsResponse
	jobs  []*api.Job
	deep  []int
	err   error
}

func look(ctx context.Context, c *api.Client) (v topView, err error) {
	ctx, cancel := context.WithTimeout(ctx, topLimit)
	defer cancel()
	if v.loads, err = c.Node.Loads(ctx, &api.LoadsRequest{}); err != nil {
		return v, err
	}
	if v.st, err = c.Node.Status(ctx, &api.StatusRequest{}); err != nil {
		return v, err
	}
	v.jobs, v.deep, _, err = clusterJobs(ctx, c, false)
	v.at = time.Now()
	return v, err
}

// top is what is on the screen: two views, for the rates, and where the list of jobs is.
type top struct {
	ctx      context.Context
	c        *api.Client
	was, now topView
	from     int // the first job shown
	rows     int // of the screen; 0: no bound
	cols     int
	err      error
}

func (t *top) look() tea.Msg {
	v, err := look(t.ctx, t.c)
	v.err = err
	return v
}

func (t *top) later() tea.Cmd {
	return tea.Tick(topEvery, func(time.Time) tea.Msg { return t.look() })
}

// Init implements tea.Model.
func (t *top) Init() tea.Cmd { return t.later() }

// Update implements tea.Model.
func (t *top) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch m := msg.(type) {
	case topView:
		if m.err != nil {
			t.err = m.err
			return t, tea.Quit
		}
		t.was, t.now = t.now, m
		return t, t.later()
	case tea.WindowSizeMsg:
		t.rows, t.cols = m.Height, m.Width
	case tea.KeyPressMsg:
		switch m.String() {
		case "q", "esc", "ctrl+c":
			return t, tea.Quit
		case "up", "k":
			t.from--
		case "down", "j":
			t.from++
		case "pgup":
			t.from -= t.rows / 2
		case "pgdown", "space":
			t.from += t.rows / 2
		}
		t.from = max(0, min(t.from, len(t.now.jobs)-1))
	}
	return t, nil
}

// View implements tea.Model.
func (t *top) View() tea.View {
	lines := strings.Split(strings.TrimSuffix(t.page(), "\n"), "\n")
	if t.rows > 0 {
		lines = lines[:min(len(lines), t.rows)]
		for i, l := range lines {
			if r := []rune(l); len(r) > t.cols {
				lines[i] = string(r[:t.cols])
			}
		}
	}
	v := tea.NewView(strings.Join(lines, "\n"))
	v.AltScreen = true
	return v
}

// page is everything as text.
func (t *top) page() string {
	var b strings.Builder
	seconds := t.now.at.Sub(t.was.at).Seconds()
	rate := func(now, was uint64) float64 {
		if t.was.st == nil || seconds <= 0 || now < was {
			return 0
		}
		return float64(now-was) / seconds
	}
	loads := load.FromAPI(t.now.loads.Loads)
	dec := policy.Decide(policy.Inputs{Home: ids.Node(t.now.loads.Node), Limit: t.now.loads.Limit, Loads: loads})
	fmt.Fprintf(&b, "cluster %s, %s, %s, %s\n\n", t.now.st.Cluster, many(len(t.now.st.Members), "node", "nodes"), many(len(t.now.jobs), "job", "jobs"), t.now.at.Format(time.TimeOnly))
	w := table.New(&b)
	fmt.Fprintln(w, "NODE\tHOST\tCPUS\tBUSY\tLOAD\tMEMORY\tDISK\tNETWORK\tPRICE\tJOBS\tFILE OPS\tREAD\tWRITTEN")
	for _, m := range t.now.st.Members {
		id := ids.Node(m.Id)
		fmt.Fprintf(w, "%v\t%s\t", id, m.Hostname)
		i := slices.IndexFunc(loads, func(l policy.Load) bool { return l.Node == id })
		if !m.Alive || i < 0 || m.Self == nil {
			word := m.Role
			if !m.Alive {
				word = "dead"
			}
			fmt.Fprintf(w, "%s\n", word)
			continue
		}
		l, price := loads[i], "-"
		for _, p := range dec.Candidates {
			if p.Node == id && p.Refused == "" {
				price = fmt.Sprintf("%.3g", p.Total)
			}
		}
		s, was := m.Self, &api.Self{}
		if t.was.st != nil {
			for _, o := range t.was.st.Members {
				if o.Id == m.Id && o.Self != nil {
					was = o.Self
				}
			}
		}
		fmt.Fprintf(w, "%.3g\t%.0f%%\t%.1f\t%s\t%s\t%s\t%s\t%d\t%.0f/s\t%s\t%s\n", l.CPUs, 100*l.Used, l.Jobs(), part(l.MemUsed, l.MemTotal), part(l.DiskUsed, l.DiskTotal),
			speed(float64(l.NetUsed)), price, s.Jobs, rate(s.TreeRequests, was.TreeRequests),
			speed(rate(s.TreeReadBytes, was.TreeReadBytes)), speed(rate(s.TreeWrittenBytes, was.TreeWrittenBytes)))
	}
	w.Flush()
	fmt.Fprintln(&b)
	used := map[uint64]time.Duration{}
	for _, j := range t.was.jobs {
		used[j.Id] = j.Cpu.AsDuration()
	}
	fmt.Fprintln(w, "JOB\tNODE\tUSER\tBUSY\tMEMORY\tTIME\tCOMMAND")
	for i, j := range t.now.jobs {
		if i < t.from {
			continue
		}
		busy := "-"
		if was, ok := used[j.Id]; ok && seconds > 0 {
			busy = fmt.Sprintf("%.0f%%", 100*max(0, (j.Cpu.AsDuration()-was).Seconds()/seconds))
		}
		fmt.Fprintf(w, "%d\t%v\t%s\t%s\t%s\t%v\t%s%s\n", j.Id, ids.Node(j.Node), jobUser(j), busy, units.Short(j.RssBytes), j.Cpu.AsDuration().Round(10*time.Millisecond),
			strings.Repeat("  ", t.now.deep[i]), view.Command(j.Argv))
	}
	w.Flush()
	return b.String()
}

func speed(bytes float64) string {
	if bytes < 1 {
		return "-"
	}
	return units.Short(int64(bytes)) + "/s"
}

// part is how much of something is in use.
func part(used, all uint64) string {
	if all == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f%% of %s", 100*float64(used)/float64(all), units.Short(int64(all)))
}
