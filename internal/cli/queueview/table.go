package queueview

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
)

// maxCell bounds the characters of an ID or a name in a table, so that one job cannot widen all lines.
const maxCell = 32

// held is the reason of a pending job that the table shows as a state.
const held = "held"

// states are the states as the table shows them, in the order of the summary.
var states = []string{"running", "suspended", "ending", "pending", held, "completed", "failed", "timeout", "out-of-memory", "node-failed", "cancelled", "unknown"}

// Table writes one line for each entry, and then a summary.
func Table(out io.Writer, entries []*api.QueueEntry, now time.Time) error {
	rows := [][]string{{"ID", "STATE", "USER", "NAME", "DEMANDS", "TIME", "NODES OR REASON"}}
	for _, e := range entries {
		rows = append(rows, []string{shorten(Label(e)), shownState(e) + mark(e), e.User, shorten(Name(e)), demands(e), elapsed(e), detail(e, now)})
	}
	return writeTable(out, rows, summary(entries))
}

// writeTable aligns rows, makes them safe for a terminal, and adds a last line if there is one.
func writeTable(out io.Writer, rows [][]string, footer string) error {
	buffer := bufio.NewWriter(out) // it keeps the first error
	w := table.New(buffer)
	for _, row := range rows {
		for i, cell := range row {
			if row[i] = printable.String(cell); cell == "" {
				row[i] = "-"
			}
		}
		io.WriteString(w, strings.Join(row, "\t")+"\n")
	}
	w.Flush()
	if footer != "" {
		fmt.Fprintf(buffer, "\n%s\n", footer)
	}
	return buffer.Flush()
}

func shorten(s string) string {
	if utf8.RuneCountInString(s) <= maxCell {
		return s
	}
	return string([]rune(s)[:maxCell-1]) + "…"
}

// Name returns the name of a job, or else that of its program.
func Name(e *api.QueueEntry) string {
	if e.Name == "" && len(e.Argv) > 0 {
		return api.Text(path.Base(string(e.Argv[0])))
	}
	return e.Name
}

// state returns the state as JSON and CSV have it.
func state(e *api.QueueEntry) string {
	name, known := api.QueueEntry_State_name[int32(e.State)]
	if !known {
		return "unknown"
	}
	return strings.ReplaceAll(strings.ToLower(name), "_", "-")
}

func shownState(e *api.QueueEntry) string {
	if e.State == api.QueueEntry_PENDING && e.Reason == held {
		return held
	}
	return state(e)
}

func ended(e *api.QueueEntry) bool { return e.State >= api.QueueEntry_COMPLETED }

// mark follows the state: a warning for a deadline, or how a job failed, as in unum ps.
func mark(e *api.QueueEntry) string {
	switch {
	case e.AtRisk != "":
		return "!"
	case e.State != api.QueueEntry_FAILED:
	case unix.SignalName(syscall.Signal(e.Signal)) != "":
		return ":" + unix.SignalName(syscall.Signal(e.Signal))
	case e.Signal != 0:
		return fmt.Sprintf(":signal-%d", e.Signal)
	case e.Code != 0:
		return fmt.Sprintf(":%d", e.Code)
	}
	return ""
}

func cpus(a *api.Amount) float64 { return float64(a.GetMilliCpus()) / 1000 }

func decimal(x float64) string { return strconv.FormatFloat(x, 'f', -1, 64) }

func demands(e *api.QueueEntry) string {
	s := "cpu=" + decimal(cpus(e.Each))
	if bytes := e.Each.GetMemoryBytes(); bytes > 0 {
		s += ",mem=" + units.Short(bytes)
	}
	for _, name := range slices.Sorted(maps.Keys(e.Each.GetResources())) {
		s += fmt.Sprintf(",%s=%d", name, e.Each.Resources[name])
	}
	if e.NodeCount > 1 {
		s += fmt.Sprintf(",nodes=%d", e.NodeCount)
	}
	return s
}

// elapsed returns the time that a job has run, and its limit if it has one.
func elapsed(e *api.QueueEntry) string {
	s := "-"
	if d := e.Elapsed.AsDuration(); d > 0 || e.State == api.QueueEntry_RUNNING {
		s = span(d)
	}
	if limit := e.TimeLimit.AsDuration(); limit > 0 {
		s += "/" + span(limit)
	}
	return s
}

// span prints whole seconds and omits zeros at the end: 2h, 1h30m, 1h0m5s.
func span(d time.Duration) string {
	s := d.Truncate(time.Second).String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// detail says where a job runs, or why it does not.
func detail(e *api.QueueEntry, now time.Time) string {
	var parts []string
	if e.AtRisk != "" {
		parts = append(parts, "DEADLINE AT RISK: "+e.AtRisk)
	}
	if len(e.Nodes) > 0 {
		parts = append(parts, strings.Join(e.Nodes, ","))
	}
	if n := MoveCount(e); n > 0 {
		parts = append(parts, plural(n, "move"))
	}
	if e.Text != "" {
		parts = append(parts, e.Text)
	}
	if e.State == api.QueueEntry_PENDING && e.Start != nil && e.Start.AsTime().After(now) {
		parts = append(parts, "likely start "+moment(e.Start.AsTime(), now))
	}
	if e.Deadline != nil && !ended(e) {
		parts = append(parts, "deadline "+moment(e.Deadline.AsTime(), now))
	}
	return strings.Join(parts, "; ")
}

// MoveCount returns how often a job has migrated. That can exceed the number of moves that its entry lists.
func MoveCount(e *api.QueueEntry) uint64 {
	if len(e.Migrations) == 0 {
		return 0
	}
	return e.Migrations[len(e.Migrations)-1].Number
}

// moment prints t with its date, unless that is today.
func moment(t, now time.Time) string {
	if t = t.In(now.Location()); t.Year() == now.Year() && t.YearDay() == now.YearDay() {
		return t.Format("15:04")
	}
	return t.Format(dateMinute)
}

// jobCount returns the number of jobs for which an entry stands.
func jobCount(e *api.QueueEntry) uint64 { return max(count(e.Indexes), 1) }

func summary(entries []*api.QueueEntry) string {
	var total, atRisk uint64
	byState := map[string]uint64{}
	for _, e := range entries {
		total += jobCount(e)
		byState[shownState(e)] += jobCount(e)
		if e.AtRisk != "" {
			atRisk++
		}
	}
	if total == 0 {
		return "no jobs"
	}
	var parts []string
	for _, s := range states {
		if n := byState[s]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, s))
		}
	}
	s := plural(total, "job") + ": " + strings.Join(parts, ", ")
	if atRisk > 0 {
		s += "; " + plural(atRisk, "deadline") + " AT RISK"
	}
	return s
}

func plural(n uint64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// NodeTable writes how much of each node's capacity is allocated.
func NodeTable(out io.Writer, nodes []*api.QueueNode) error {
	rows := [][]string{{"NODE", "HOST", "STATUS", "CPUS", "MEMORY", "RESOURCES", "LABELS"}}
	for _, n := range nodes {
		var resources, labels []string
		for _, name := range slices.Sorted(maps.Keys(n.Capacity.GetResources())) {
			resources = append(resources, fmt.Sprintf("%s=%d/%d", name, n.Allocated.GetResources()[name], n.Capacity.Resources[name]))
		}
		for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
			labels = append(labels, key+"="+n.Labels[key])
		}
		rows = append(rows, []string{ids.Node(n.Node).String(), n.Host, n.Status, decimal(cpus(n.Allocated)) + "/" + decimal(cpus(n.Capacity)),
			memory(n.Allocated) + "/" + memory(n.Capacity), strings.Join(resources, ","), strings.Join(labels, ",")})
	}
	return writeTable(out, rows, "")
}

func memory(a *api.Amount) string {
	if a.GetMemoryBytes() == 0 {
		return "0"
	}
	return units.Short(a.MemoryBytes)
}
