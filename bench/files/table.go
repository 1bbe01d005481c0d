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
	{"release", "Release 0.5"}, {"unum", "`/unum`"}, {"single", "One node"},
}

// goal is the least speed of a side relative to the fastest of its baselines, or else the most that it may measure.
type goal struct {
	side      string
	baselines []string
	format    string // of the relative speed
	limit     float64
}

// lead is how many times as fast as its rivals Unum should be.
const lead = 1.5

var (
	ofRivals = goal{"unum", []string{"moosefs", "gluster"}, "%.2f of the faster rival", lead}
	// ofGluster is the goal of a workload that syncs. MooseFS is no baseline there, because it replies before it syncs.
	ofGluster = goal{"unum", []string{"gluster"}, "%.2f of GlusterFS", lead}

	unsynced = []goal{ofRivals}
	synced   = []goal{ofGluster}
	naming   = []goal{ofRivals, {"single", []string{"floor"}, "one node %.2f of the floor", 0.8}}
)

func ofExt4(least float64) goal { return goal{"unum", []string{"ext4"}, "%.2f of ext4", least} }

func atMost(limit float64) []goal { return []goal{{side: "unum", limit: limit}} }

// row is a line of the table. Lower values are better in every row.
type row struct {
	key, title string
	show       func(float64) string
	goals      []goal
}

var rows = []row{
	{"create", "Create a file of 1 KiB", per(files), naming},
	{"rename", "Rename a file", per(files), naming},
	{"delete", "Delete a file", per(files), naming},
	{"copy", "`cp -r`", per(1), naming},
	{"tar", "`tar x`", per(1), naming},
	{"clone", "`git clone`", per(1), naming},
	{"delete-seen", "Delete a file that another node has listed", per(files), unsynced},
	{"stat-fresh", "stat soon after creating", per(files), unsynced},
	{"status-fresh", "First `git status` after a clone", per(1), unsynced},
	{"stat", "stat, repeated", per(files), []goal{ofRivals, ofExt4(0.7)}},
	{"requests", "↳ FUSE requests", as("%.2f"), atMost(0.01)},
	{"requests-user", "↳ FUSE requests, for an ordinary user", as("%.2f"), atMost(0.01)},
	{"list", "`ls -lR`, repeated", per(1), []goal{ofRivals, ofExt4(0.7)}},
	{"status", "`git status`, repeated", per(1), []goal{ofRivals, ofExt4(0.7)}},
	{"list-idle", "`ls -lR` after ten idle seconds", per(1), unsynced},
	{"status-idle", "`git status` after ten idle seconds", per(1), unsynced},
	{"read", "Open and read 4 KiB, warm", per(files), []goal{ofRivals, ofExt4(0.2)}},

	{"synced", "Write 4 KiB and sync", per(syncedWrites), synced},
	{"follower", "The same on a node that does not lead the volume", per(1), synced},
	{"writers", "The same by 16 writers", per(1), synced},
	{"writers-commits", "↳ commits for each sync, 32 writers", as("%.3f"), atMost(0.1)},
	{"beside", "The same beside a large writer, median", per(1), synced},
	{"beside-worst", "↳ longest", per(1), nil},
	{"beside-bytes", "↳ others' data that a sync waits for, at most", inKiB, atMost(4 << 20)},
	{"beside-first-bytes", "↳ the same for the first sync", inKiB, nil},
	{"rounds", "Round trips for a synced 40 KiB by the main writer", as("%.0f"), atMost(1.49)},
	{"sqlite", "SQLite transaction of one row", per(transactions), synced},
	{"pgbench", "`pgbench` transaction, one client", per(1), synced},
	{"pgbench-clients", "The same, eight clients", per(1), synced},

	{"write", "Write 256 MiB and sync", per(1), []goal{ofGluster, ofExt4(0.12)}},
	{"stream-sent", "↳ bytes that the writer sends for each byte", as("%.2f"), atMost(1.1)},
	{"stream-cpu", "↳ CPU time for each MiB", per(1), nil},
	{"link", "Write 1 MiB of a large file over 500 Mbit/s", per(1), slices.Concat(synced, atMost(8<<20/limitedLinkBits/0.85))},
	{"read-fresh", "Read 256 MiB just written", per(1), unsynced},
	{"read-large", "Read 256 MiB again", per(1), []goal{ofRivals, ofExt4(0.5)}},
	{"read-cold", "Read 256 MiB, all caches dropped", per(1), []goal{ofRivals, ofExt4(0.5)}},

	{"random-read", "New image: random read of 4 KiB", per(1), unsynced},
	{"random-read-bytes", "↳ bytes read", inKiB, atMost(16 << 10)},
	{"random-write", "New image: random write of 4 KiB", per(1), synced},
	{"random-write-cpu", "↳ CPU time", per(1), nil},
	{"age", "Overwritten to age the image", as("%.2f GiB"), nil},
	{"aged-random-read", "Aged image: random read of 4 KiB", per(1), unsynced},
	{"aged-random-read-bytes", "↳ bytes read", inKiB, atMost(16 << 10)},
	{"aged-random-write", "Aged image: random write of 4 KiB", per(1), synced},
	{"aged-random-write-cpu", "↳ CPU time", per(1), nil},
	{"aged-write-disk", "↳ disk bytes for each byte and copy", as("%.1f"), atMost(8)},
	{"aged-scan", "Aged image: read 1 MiB in sequence", per(1), unsynced},
	{"aged-scan-bytes", "↳ bytes read for each byte", as("%.2f"), atMost(1.5)},
	{"extents-cpu", "CPU time of an overwrite at a million extents, against a thousand", as("%.2f"), atMost(1.5)},
	{"extents-fetched", "Bytes received for another node's first read of that file", inKiB, atMost(256 << 10)},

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

func inKiB(bytes float64) string { return fmt.Sprintf("%.1f KiB", bytes/1024) }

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
