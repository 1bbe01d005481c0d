package queueview

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// secondsPerHour converts the seconds of accounts to the hours of rates and tables.
const secondsPerHour = 3600

// usage is a number of ended jobs, and seconds of CPUs, GiB of memory and GPUs.
type usage struct {
	jobs             uint64
	cpu, memory, gpu float64
}

func (u usage) plus(v usage) usage {
	return usage{u.jobs + v.jobs, u.cpu + v.cpu, u.memory + v.memory, u.gpu + v.gpu}
}

// Period is the time from Since until just before Until. A zero Until means that it includes the present.
type Period struct{ Since, Until time.Time }

// Hours moves both ends back to the beginning of an hour of the accounts. Adjacent periods stay adjacent.
func (p Period) Hours() Period {
	return Period{p.Since.Truncate(time.Hour), p.Until.Truncate(time.Hour)}
}

// Empty reports whether p contains no time.
func (p Period) Empty() bool { return !p.has(p.Since) }

func (p Period) has(t time.Time) bool {
	return !t.Before(p.Since) && (p.Until.IsZero() || t.Before(p.Until))
}

// String spells the period for people.
func (p Period) String() string {
	if p.Until.IsZero() {
		return "from " + p.Since.Format(dateMinute) + " until now"
	}
	return "from " + p.Since.Format(dateMinute) + " until " + p.Until.Format(dateMinute)
}

// Report is the usage of a period, with one row for each user, day, month or job.
type Report struct {
	Rates *Rates // nil: costs are unknown

	period  Period
	columns []string // that identify a row
	rows    []reportRow
}

type reportRow struct {
	keys []string // one for each column
	usage
	moves []view.MigrationJSON // of a job
}

// Sum adds up the accounts of a period of whole hours by "user", "day" or "month".
func Sum(accounts []*api.Account, by string, p Period) *Report {
	sums := map[string]usage{}
	for _, a := range accounts {
		hour := a.Hour.AsTime().In(p.Since.Location())
		if !p.has(hour) {
			continue
		}
		// Where midnight divides an hour, that hour counts for the new day, as it does in Period.Hours.
		key, end := a.User, hour.Add(time.Hour-time.Second)
		switch by {
		case "day":
			key = end.Format(time.DateOnly)
		case "month":
			key = end.Format("2006-01")
		}
		sums[key] = sums[key].plus(usage{a.Jobs, a.CpuSeconds, a.MemoryGibSeconds, a.GpuSeconds})
	}
	r := &Report{period: p, columns: []string{by}}
	for _, key := range slices.Sorted(maps.Keys(sums)) {
		r.rows = append(r.rows, reportRow{[]string{key}, sums[key], nil})
	}
	return r
}

// ByJob has the whole allocation of each job that ran and ended in the period. If the period includes the present, it
// also has the unfinished jobs that have run.
func ByJob(entries []*api.QueueEntry, p Period) *Report {
	r := &Report{period: p, columns: []string{"job", "user", "name", "state"}}
	byID := func(a, b *api.QueueEntry) int { return cmp.Compare(a.Job, b.Job) }
	for _, e := range slices.SortedFunc(slices.Values(entries), byID) {
		seconds := e.Elapsed.AsDuration().Seconds() * float64(max(e.NodeCount, 1))
		u := usage{0, cpus(e.Each) * seconds, float64(e.Each.GetMemoryBytes()) / (1 << 30) * seconds, float64(e.Each.GetResources()[queuestate.GPU]) * seconds}
		switch {
		case e.Starts == 0 && seconds == 0, ended(e) && !p.has(e.End.AsTime()), !ended(e) && !p.Until.IsZero():
			continue
		case ended(e):
			u.jobs = 1
		}
		r.rows = append(r.rows, reportRow{[]string{Label(e), e.User, Name(e), state(e)}, u, migrationsJSON(e, p.Since.Location())})
	}
	return r
}

// Table writes the report in hours, with a total.
func (r *Report) Table(out io.Writer) error {
	line := func(keys []string, u usage) (cells []string) {
		for _, key := range keys {
			cells = append(cells, shorten(key))
		}
		hours := func(seconds float64) string { return fmt.Sprintf("%.2f", seconds/secondsPerHour) }
		cost := ""
		if r.Rates != nil {
			cost = fmt.Sprintf("%.2f", r.Rates.cost(u))
		}
		return append(cells, fmt.Sprint(u.jobs), hours(u.cpu), hours(u.memory), hours(u.gpu), cost)
	}
	rows := [][]string{strings.Fields(strings.ToUpper(strings.Join(r.columns, " ")) + " JOBS CPU-HOURS GIB-HOURS GPU-HOURS COST")}
	var total usage
	for _, row := range r.rows {
		rows, total = append(rows, line(row.keys, row.usage)), total.plus(row.usage)
	}
	keys := make([]string, len(r.columns))
	keys[0] = "TOTAL"
	footer := r.period.String()
	if r.Rates != nil {
		footer += "; rates per hour: " + r.Rates.String()
	}
	return writeTable(out, append(rows, line(keys, total)), footer)
}

// figureNames are the JSON keys and CSV columns of what figures returns.
var figureNames = []string{"jobs", "cpu_seconds", "memory_gib_seconds", "gpu_seconds", "cost"}

// figures returns the numbers of a row. The cost is missing if it is unknown.
func (r *Report) figures(u usage) []float64 {
	all := []float64{float64(u.jobs), u.cpu, u.memory, u.gpu}
	if r.Rates != nil {
		all = append(all, r.Rates.cost(u))
	}
	for i, x := range all {
		all[i] = math.Round(x*1e6) / 1e6 // hides the rounding errors of sums
	}
	return all
}

// JSON writes the report in seconds, as an array of objects. An unknown cost is null.
func (r *Report) JSON(out io.Writer) error {
	objects := make([]map[string]any, len(r.rows))
	for i, row := range r.rows {
		o := map[string]any{"cost": nil}
		for k, key := range row.keys {
			o[r.columns[k]] = key
		}
		for k, x := range r.figures(row.usage) {
			o[figureNames[k]] = x
		}
		if len(row.moves) > 0 {
			o["moves"] = row.moves
		}
		objects[i] = o
	}
	return writeJSON(out, objects)
}

// CSV writes the report in seconds, with a header. An unknown cost is empty.
func (r *Report) CSV(out io.Writer) error {
	records := [][]string{slices.Concat(r.columns, figureNames)}
	for _, row := range r.rows {
		record := make([]string, len(records[0]))
		for k, key := range row.keys {
			record[k] = spreadsheetText(key)
		}
		for k, x := range r.figures(row.usage) {
			record[len(row.keys)+k] = decimal(x)
		}
		records = append(records, record)
	}
	return csv.NewWriter(out).WriteAll(records)
}

// spreadsheetText puts an apostrophe before text that a spreadsheet would take for a formula. It also replaces the
// control characters that CSV has no use for, because the output may go to a terminal.
func spreadsheetText(s string) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && !strings.ContainsRune("\t\n\r", r) {
			return '?'
		}
		return r
	}, s)
	if strings.IndexAny(strings.TrimLeft(s, " "), "=+-@\t\r\n") == 0 {
		return "'" + s
	}
	return s
}
