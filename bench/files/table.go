package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

type column struct{ side, title string }

// columns are the sides of the table. Unum has three nodes, except for "single".
var columns = []column{
	{"ext4", "ext4"}, {"floor", "Floor"}, {"moosefs", "MooseFS"}, {"gluster", "GlusterFS"},
	{"release", "Release 0.2"}, {"unum", "`/unum`"}, {"single", "One node"},
}

// goal is the least speed of a side relative to the fastest of its baselines, or else the most that it may measure.
type goal struct {
	side      string
	baselines []string
	format    string // of the relative speed
	limit     float64
}

func ofExt4(least float64) goal { return goal{"unum", []string{"ext4"}, "%.2f of ext4", least} }

func ofRivals(least float64) goal {
	return goal{"unum", []string{"moosefs", "gluster"}, "%.2f of the faster rival", least}
}

// ofGluster is the goal of a workload that syncs. MooseFS is no baseline there, because it replies before it syncs.
func ofGluster(least float64) goal {
	return goal{"unum", []string{"gluster"}, "%.2f of GlusterFS", least}
}

func ofRelease(least float64) goal {
	return goal{"unum", []string{"release"}, "%.2f of release 0.2", least}
}

func atMost(limit float64) []goal { return []goal{{side: "unum", limit: limit}} }

var nameGoals = []goal{ofRelease(1.3), {"single", []string{"floor"}, "one node %.2f of the floor", 0.8}}

// row is a line of the table. Lower values are better in every row.
type row struct {
	key, title string
	show       func(float64) string
	goals      []goal
}

var rows = []row{
	{"create", "Create a file of 1 KiB", per(files), nameGoals},
	{"rename", "Rename a file", per(files), nameGoals},
	{"delete", "Delete a file", per(files), nameGoals},
	{"copy", "`cp -r`", per(1), nameGoals},
	{"tar", "`tar x`", per(1), nameGoals},
	{"clone", "`git clone`", per(1), nameGoals},
	{"delete-seen", "Delete a file that another node has listed", per(files), []goal{{"unum", []string{"moosefs"}, "%.2f of MooseFS", 1}}},
	{"stat-fresh", "stat soon after creating", per(files), []goal{ofRivals(1)}},
	{"status-fresh", "First `git status` after a clone", per(1), []goal{ofRivals(1.5)}},
	{"stat", "stat, repeated", per(files), []goal{ofExt4(0.7)}},
	{"requests", "FUSE requests for each repeated stat", as("%.2f"), atMost(0.01)},
	{"list", "`ls -lR`, repeated", per(1), []goal{ofExt4(0.7)}},
	{"status", "`git status`, repeated", per(1), []goal{ofExt4(0.7)}},
	{"list-idle", "`ls -lR` after ten idle seconds", per(1), []goal{ofRelease(1.5)}},
	{"status-idle", "`git status` after ten idle seconds", per(1), []goal{ofRelease(1.5)}},
	{"read", "Open and read 4 KiB, warm", per(files), []goal{ofExt4(0.2)}},
	{"synced", "Write 4 KiB and sync", per(syncedWrites), []goal{ofGluster(1)}},
	{"sqlite", "SQLite transaction of one row", per(transactions), []goal{ofGluster(1.2)}},
	{"pgbench", "`pgbench` transaction, one client", per(1), []goal{ofGluster(1)}},
	{"write", "Write 256 MiB and sync", per(1), []goal{ofExt4(0.12)}},
	{"read-fresh", "Read 256 MiB just written", per(1), []goal{ofRivals(1)}},
	{"read-large", "Read 256 MiB again", per(1), []goal{ofExt4(0.5)}},
	{"read-cold", "Read 256 MiB, all caches dropped", per(1), []goal{ofExt4(0.5)}},
	{"together", "Create a file, three nodes in one directory", per(1), atMost(0.001)},
	{"seen", "Close on one node, read on another", per(1), atMost(0.003)},
	{"memory", "A lone daemon's peak memory, 200,000 new files", as("%.0f MiB"), atMost(300)},
	{"memory-million", "The same for a million", as("%.0f MiB"), atMost(300)},
	{"cpu", "Its CPU time, 200,000 new files", per(1), nil},
	{"cpu-growth", "The same, relative to the first 20,000", as("%.1f"), atMost(11)},
}

func as(format string) func(float64) string {
	return func(v float64) string { return fmt.Sprintf(format, v) }
}

// per shows the time for one of n operations.
func per(n float64) func(float64) string {
	return func(seconds float64) string {
		switch t := seconds / n; {
		case t < 999e-6:
			return fmt.Sprintf("%.3g µs", t*1e6)
		case t < 0.999:
			return fmt.Sprintf("%.3g ms", t*1e3)
		default:
			return fmt.Sprintf("%.3g s", t)
		}
	}
}

// samples holds the measurements by workload and side.
type samples map[[2]string][]float64

// readSamples reads the lines that the groups printed.
func readSamples(from io.Reader) (samples, error) {
	all := samples{}
	for {
		var key [2]string
		var value float64
		if _, err := fmt.Fscanln(from, &key[0], &key[1], &value); err == io.EOF {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		all[key] = append(all[key], value)
	}
}

func (s samples) has(workload, side string) bool { return len(s[[2]string{workload, side}]) > 0 }

// median is 0 without measurements.
func (s samples) median(workload, side string) float64 {
	values := slices.Sorted(slices.Values(s[[2]string{workload, side}]))
	if len(values) == 0 {
		return 0
	}
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// judge describes the result for a goal, in bold if it is missed.
func (s samples) judge(r row, g goal) string {
	var baselines []float64
	for _, side := range g.baselines {
		baselines = append(baselines, s.median(r.key, side))
	}
	if !s.has(r.key, g.side) || slices.Contains(baselines, 0) {
		return "not measured"
	}
	own := s.median(r.key, g.side)
	text, met := "(at most "+r.show(g.limit)+")", own <= g.limit
	if len(baselines) > 0 {
		speed := slices.Min(baselines) / own
		text, met = fmt.Sprintf(g.format+" (%g)", speed, g.limit), speed >= g.limit
	}
	if !met {
		return "**" + text + "**"
	}
	return text
}

// spread describes the least and the greatest of several measurements.
func (s samples) spread(r row, side string) string {
	values := s[[2]string{r.key, side}]
	if len(values) < 2 {
		return ""
	}
	return r.show(slices.Min(values)) + " to " + r.show(slices.Max(values))
}

// table prints the medians as a Markdown table, without the rows that were not measured.
func table(from io.Reader, to io.Writer) error {
	all, err := readSamples(from)
	if err != nil {
		return err
	}
	out := "|Workload|"
	for _, c := range columns {
		out += c.title + "|"
	}
	out += "Speed (goal); bold if missed|Spread of `/unum`|\n" + strings.Repeat("|---", len(columns)+3) + "|\n"
	for _, r := range rows {
		if !slices.ContainsFunc(columns, func(c column) bool { return all.has(r.key, c.side) }) {
			continue
		}
		out += "|" + r.title + "|"
		for _, c := range columns {
			if all.has(r.key, c.side) {
				out += r.show(all.median(r.key, c.side))
			}
			out += "|"
		}
		var results []string
		for _, g := range r.goals {
			results = append(results, all.judge(r, g))
		}
		out += strings.Join(results, "; ") + "|" + all.spread(r, "unum") + "|\n"
	}
	_, err = io.WriteString(to, out)
	return err
}
