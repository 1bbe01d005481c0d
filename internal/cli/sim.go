package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/lab/schedsim"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	maxScenarios = 1_000_000 // scenarios that are played at once: some hours of them
	maxCPUs      = 100_000   // CPUs of all machines of a trace: each event looks at all machines
	maxDecisions = 10        // decisions that unum sim explain prints unasked: some screens
)

// world is what the commands about simulations have in common: the same values give
// the same scenarios under the same numbers.
type world struct {
	preset, trace, machines string
	scenarios               int
	seed                    uint64
}

func (w *world) flags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&w.preset, "preset", schedsim.Presets()[0].Name, "the set of machines and jobs; unum sim --help lists them")
	cmd.Flags().Uint64Var(&w.seed, "seed", 1, "the random seed for a preset")
	cmd.Flags().IntVar(&w.scenarios, "scenarios", 300, "the number of scenarios; a trace is split into this many parts only if the flag is given")
	cmd.Flags().StringVar(&w.trace, "trace", "", "take the jobs from `FILE` instead of a preset")
	cmd.Flags().StringVar(&w.machines, "machines", "", "with --trace: the machines, a comma-separated `LIST` of COUNTxCPUSxMEMORY")
}

// open returns what makes the scenarios.
func (w *world) open(cmd *cobra.Command) (func(i int) *schedsim.Scenario, error) {
	set := cmd.Flags().Changed
	if w.trace != "" && !set("scenarios") {
		w.scenarios = 1
	}
	if w.scenarios < 1 || w.scenarios > maxScenarios {
		return nil, refuse(cmd, "--scenarios %d: want from 1 to %d", w.scenarios, maxScenarios)
	}
	if w.trace == "" {
		if w.machines != "" {
			return nil, refuse(cmd, "--machines is for --trace: a preset has its own")
		}
		p, err := schedsim.PresetOf(w.preset)
		return func(i int) *schedsim.Scenario { return p.Scenario(w.seed, uint64(i)) }, err
	}
	if set("preset") {
		return nil, refuse(cmd, "give either --preset or --trace, not both")
	}
	w.preset = ""
	machines, err := machinesOf(cmd, w.machines)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(w.trace)
	if err != nil {
		return nil, errs.Wrap(err, "read trace", "")
	}
	defer f.Close()
	jobs, err := schedsim.ReadTrace(f, w.trace, machines)
	if err != nil {
		return nil, err
	}
	if w.scenarios > len(jobs) {
		return nil, errs.E(errs.Invalid, "simulate", w.trace, "%d jobs cannot be cut into %d scenarios", len(jobs), w.scenarios).WithRemedy("--scenarios 1")
	}
	return func(i int) *schedsim.Scenario { return schedsim.Part(jobs, machines, i, w.scenarios) }, nil
}

// title names what is simulated, for people.
func (w *world) title() string {
	if w.trace != "" {
		return fmt.Sprintf("%s on %s, %d scenarios", filepath.Base(w.trace), w.machines, w.scenarios)
	}
	return fmt.Sprintf("%s, %d scenarios, seed %d", w.preset, w.scenarios, w.seed)
}

// machinesOf reads the value of --machines.
func machinesOf(cmd *cobra.Command, list string) (out []schedsim.Machine, err error) {
	if list == "" {
		return nil, refuse(cmd, "--trace needs --machines: 3x8x16GiB means three machines, each with 8 CPUs and 16 GiB")
	}
	all := 0
	for kind := range strings.SplitSeq(list, ",") {
		parts := strings.Split(kind, "x")
		if len(parts) != 3 {
			return nil, refuse(cmd, "--machines %q: want COUNTxCPUSxMEMORY, as in 3x8x16GiB", kind)
		}
		var n [2]int
		for i := range n {
			if n[i], err = strconv.Atoi(parts[i]); err != nil || n[i] < 1 || n[i] > maxCPUs {
				return nil, refuse(cmd, "--machines %q: %q: want a number from 1 to %d", kind, parts[i], maxCPUs)
			}
		}
		memory, err := units.ParsePositiveSize(parts[2])
		if err != nil {
			return nil, refuse(cmd, "--machines %q: %w", kind, err)
		}
		if all += n[0] * n[1]; all > maxCPUs {
			return nil, refuse(cmd, "--machines %q: more than %d CPUs", list, maxCPUs)
		}
		out = append(out, slices.Repeat([]schedsim.Machine{{CPUs: n[1], Speed: 1, Memory: memory}}, n[0])...)
	}
	return out, nil
}

// policiesOf reads a list of names of policies.
func policiesOf(list string) (out []policy.Policy, err error) {
	for name := range strings.SplitSeq(list, ",") {
		switch p := policy.Policy(name); {
		case name == "all":
			out = append(out, policy.Policies()...)
		case slices.Contains(policy.Policies(), p) || p == schedsim.Known || p == schedsim.Queue:
			out = append(out, p)
		default:
			return nil, unknownPolicy(name)
		}
	}
	return out, nil
}

// presets tells which there are, a line each.
func presets() string {
	var b strings.Builder
	for _, p := range schedsim.Presets() {
		fmt.Fprintf(&b, "  %-16s %s\n", p.Name, p.About)
	}
	return b.String()
}

func unknownPolicy(name string) error {
	return errs.E(errs.Invalid, "", "", "there is no policy %.40q; the policies are %s", name, policyNames())
}

// policyNames returns the names of all policies, for people.
func policyNames() string {
	var names []string
	for _, p := range policy.Policies() {
		names = append(names, string(p))
	}
	return strings.Join(names, ", ")
}

// simJSON is what unum sim --json prints.
type simJSON struct {
	Preset    string          `json:"preset,omitempty"`
	Trace     string          `json:"trace,omitempty"`
	Machines  string          `json:"machines,omitempty"`
	Scenarios int             `json:"scenarios"`
	Seed      uint64          `json:"seed"`
	Policies  []simPolicyJSON `json:"policies"`
	History   *simHistoryJSON `json:"history,omitempty"`
}

type simPolicyJSON struct {
	Name  string  `json:"name"`
	Mean  float64 `json:"mean_slowdown"`
	CI95  float64 `json:"ci95"`
	P50   float64 `json:"p50"`
	P95   float64 `json:"p95"`
	Moves int     `json:"migrations"`
}

func simPoliciesJSON(out []schedsim.Outcome) (rows []simPolicyJSON) {
	for _, o := range out {
		rows = append(rows, simPolicyJSON{string(o.Policy), o.Mean, o.CI95, o.P50, o.P95, o.Moves})
	}
	return rows
}

func simCommand() *cobra.Command {
	var (
		w                       world
		policies, plot, history string
		asJSON                  bool
	)
	cmd := &cobra.Command{
		Use:   "sim",
		Short: "Compare placement policies on simulated machines",
		Long: `Simulate scenarios (sets of machines and jobs) under placement policies, with the same code
that unum run uses. No cluster is affected, and only --history needs one. The same seed gives
the same results on all machines of one kind.

A job's slowdown is the time from its arrival to its end, divided by the time that it takes alone
on the fastest machine. The mean is taken over the jobs of a scenario and then over the scenarios.
MEDIAN and 95 % are percentiles of the scenarios' means. unum sim explain prints the decisions of
one scenario.

Policies: ` + policyNames() + `;
all-knowing, an ideal that no real policy can reach; or all, for every real policy.
With --history or --trace there is also queue, the scheduler of unum submit, under which jobs
wait for free CPUs. With --history, all includes it.

--history replays the cluster's finished jobs on a model of its present nodes, and also shows the
slowdown that actually occurred. A job counts once for each CPU that it kept busy, and as lasting
at least a second. A period with more than ` + strconv.Itoa(schedsim.MaxHistory) + ` submitted jobs is refused, and a replay
that takes more than two minutes is abandoned.
` + replayOmits + `

A trace is in the Standard Workload Format, or is the output of unum ps --all --json, which
lacks the memory use of ended jobs. Give its machines with --machines: 3x8x16GiB means three
machines, each with 8 CPUs and 16 GiB. See docs/internals/simulations.md.

Presets:
` + presets(),
		Args: cobra.NoArgs,
		Example: `  unum sim --scenarios 300
  unum sim --preset memory --policy unum,e-pvm,least-loaded --plot memory.svg
  unum sim --history 7d
  unum ps --all --json > jobs.json; unum sim --trace jobs.json --machines 3x8x16GiB`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ps, err := policiesOf(policies)
			if err != nil {
				return err
			}
			if plot != "" {
				if err := schedsim.CanPlot(plot); err != nil {
					return err
				}
			}
			withQueue := slices.Contains(ps, schedsim.Queue)
			if cmd.Flags().Changed("history") {
				if !withQueue && slices.Contains(strings.Split(policies, ","), "all") {
					ps = append(ps, schedsim.Queue)
				}
				return simHistory(cmd, history, ps, plot, asJSON)
			}
			if withQueue && w.trace == "" {
				return refuse(cmd, "--policy queue needs --history or --trace: the jobs of a preset have no users or requests")
			}
			scenario, err := w.open(cmd)
			if err != nil {
				return err
			}
			out, err := schedsim.Compare(cmd.Context(), w.scenarios, scenario, ps, progressBar(w.scenarios))
			if err != nil {
				return err
			}
			if plot != "" {
				if err := writeFile(plot, func(f io.Writer) error { return schedsim.Plot(cmd.Context(), f, plot, w.title(), out, scenario(0)) }); err != nil {
					return err
				}
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, simJSON{Preset: w.preset, Trace: w.trace, Machines: w.machines, Scenarios: w.scenarios, Seed: w.seed, Policies: simPoliciesJSON(out)})
			}
			t := table.New(os.Stdout)
			fmt.Fprintln(t, "POLICY\tSLOWDOWN\t\tMEDIAN\t95 %\tMIGRATIONS")
			for _, o := range out {
				fmt.Fprintf(t, "%s\t%.3f\t± %.3f\t%.3f\t%.3f\t%d\n", o.Policy, o.Mean, o.CI95, o.P50, o.P95, o.Moves)
			}
			return t.Flush()
		},
	}
	w.flags(cmd)
	cmd.Flags().StringVar(&policies, "policy", "all", "comma-separated policy names, or all")
	cmd.Flags().StringVar(&history, "history", "", "replay this cluster's jobs of the last `PERIOD`, such as 7d or 12h")
	cmd.Flags().StringVar(&plot, "plot", "", "plot the result to `FILE`, .svg or .png")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.AddCommand(simExplainCommand(), simStorageCommand())
	return cmd
}

// simDecisionJSON is a decision as unum sim explain --json prints it.
type simDecisionJSON struct {
	At       float64         `json:"seconds"` // after the beginning of the scenario
	Job      int             `json:"job"`
	Decision json.RawMessage `json:"decision"` // as unum why --json prints it
}

func simExplainCommand() *cobra.Command {
	var (
		w             world
		scenario, job int
		pol           string
		asJSON        bool
	)
	cmd := &cobra.Command{
		Use:   "explain",
		Short: "Print the decisions of one scenario, each with its prices",
		Long: `Print the decisions of one scenario with their prices: where new jobs were placed, and which
jobs moved. The format is that of unum why. The same flags as for unum sim give the same scenarios.

Jobs are numbered from 0 in order of arrival. Jobs from a trace keep their numbers.`,
		Args:    cobra.NoArgs,
		Example: "  unum sim explain --scenario 17 --policy e-pvm\n  unum sim explain --job 4\n  unum sim explain --json | jq '.[].decision.chosen'",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ps, err := policiesOf(pol)
			if err != nil {
				return err
			}
			if len(ps) != 1 || ps[0] == schedsim.Known || ps[0] == schedsim.Queue {
				return errs.E(errs.Invalid, "explain", pol, "want a single policy that decides by prices")
			}
			scenarioOf, err := w.open(cmd)
			if err != nil {
				return err
			}
			n := w.scenarios
			if w.trace == "" { // those of a preset do not depend on how many there are
				n = maxScenarios
			}
			if scenario < 0 || scenario >= n {
				return refuse(cmd, "--scenario %d: want from 0 to %d", scenario, n-1)
			}
			sc := scenarioOf(scenario)
			one := cmd.Flags().Changed("job")
			if one && !slices.ContainsFunc(sc.Jobs, func(j schedsim.Job) bool { return j.ID == job }) {
				return errs.E(errs.NotFound, "explain", fmt.Sprint("job ", job), "scenario %d has no job of this number; its first is %d, its last %d", scenario, sc.Jobs[0].ID, sc.Jobs[len(sc.Jobs)-1].ID)
			}
			out := bufio.NewWriter(os.Stdout)
			decisions, before := 0, "[\n  "
			r := schedsim.Run(cmd.Context(), sc, ps[0], uint64(scenario), func(e schedsim.Event) {
				id := sc.Jobs[e.Job].ID
				if e.What != schedsim.Sent || one && id != job || cmd.Context().Err() != nil {
					return
				}
				decisions++
				switch {
				case asJSON:
					var d, b []byte
					if d, err = policy.JSON(policy.Decide(*e.Inputs)); err == nil {
						b, err = json.MarshalIndent(simDecisionJSON{e.At, id, d}, "  ", "  ")
					}
					fmt.Fprintf(out, "%s%s", before, b)
					before = ",\n  "
				case one || decisions <= maxDecisions:
					fmt.Fprintf(out, "%.1f s, job %d: %s\n", e.At, id, policy.Explain(policy.Decide(*e.Inputs)))
				}
			})
			if err := cmp.Or(context.Cause(cmd.Context()), err); err != nil {
				return err
			}
			if asJSON {
				fmt.Fprintln(out, "\n]")
				return out.Flush()
			}
			fmt.Fprintf(out, "%d jobs, %d moves, mean slowdown %.3f\n", len(sc.Jobs), r.Moves, r.Slowdown)
			if more := decisions - maxDecisions; more > 0 && !one {
				fmt.Fprintf(out, "%d more decisions are not shown: --job N shows those about one job, --json all.\n", more)
			}
			return out.Flush()
		},
	}
	w.flags(cmd)
	cmd.Flags().IntVar(&scenario, "scenario", 0, "the scenario to explain, numbered from 0")
	cmd.Flags().IntVar(&job, "job", 0, "show all decisions about job `N`, and no others")
	cmd.Flags().StringVar(&pol, "policy", string(policy.Unum), "the policy to explain")
	cmd.Flags().BoolVar(&asJSON, "json", false, "all decisions, as JSON")
	return cmd
}

// progressBar returns what shows how many of n are done, if somebody looks.
func progressBar(n int) func(int) {
	if !term.IsTerminal(int(os.Stderr.Fd())) {
		return nil
	}
	return func(done int) {
		if done != n && done*50/n == (done-1)*50/n {
			return
		}
		end := ""
		if done == n {
			end = "\r\033[K"
		}
		fmt.Fprintf(os.Stderr, "\r[%-50s] %d of %d%s", strings.Repeat("#", done*50/n), done, n, end)
	}
}

// writeFile writes a file, or leaves none.
func writeFile(name string, f func(io.Writer) error) error {
	w, err := os.Create(name)
	if err != nil {
		return errs.Wrap(err, "write", "")
	}
	err = f(w)
	if e := w.Close(); err == nil {
		err = e
	}
	if err != nil {
		os.Remove(name)
	}
	return err
}
