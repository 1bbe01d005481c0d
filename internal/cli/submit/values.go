package submit

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// maxCount bounds the numbers of nodes, tasks, CPUs and other resources, so that their products cannot overflow.
const maxCount = 1_000_000

func parseInt(text string, least, most int64) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("%q: want a whole number from %d to %d", text, least, most)
	}
	return n, nil
}

func parseCount(text string) (int64, error) { return parseInt(text, 1, maxCount) }

// parseArray reads indexes such as 1-100, 0-15:4 or 1,3,7-9, in any order, and an optional %LIMIT.
func parseArray(text string) (ranges []*api.IndexRange, limit uint32, err error) {
	malformed := fmt.Errorf("%q: want indexes such as 1-100, 1,3,7 or 0-20:5, and optionally %%8 to run 8 at a time", text)
	number := func(s string) uint32 {
		n, e := strconv.ParseUint(strings.TrimSpace(s), 10, 31)
		if e != nil {
			err = malformed
		}
		return uint32(n)
	}
	list, most, limited := strings.Cut(text, "%")
	if limited {
		limit = number(most)
	}
	if strings.HasPrefix(list, "[") && strings.HasSuffix(list, "]") {
		list = list[1 : len(list)-1]
	}
	var indexes []uint32
	for part := range strings.SplitSeq(list, ",") {
		span, by, stepped := strings.Cut(part, ":")
		from, to, isRange := strings.Cut(span, "-")
		first, step := number(from), uint32(1)
		last := first
		if isRange {
			last = number(to)
		}
		if stepped {
			step = number(by)
		}
		if err != nil || last < first || step == 0 || stepped && !isRange {
			return nil, 0, malformed
		}
		if int64(len(indexes))+int64((last-first)/step) >= queuestate.MaxArray {
			return nil, 0, fmt.Errorf("%q: an array may have at most %d tasks", text, queuestate.MaxArray)
		}
		for i := first; i <= last; i += step {
			indexes = append(indexes, i)
		}
	}
	slices.Sort(indexes)
	for _, i := range slices.Compact(indexes) {
		ranges = queueview.Extend(ranges, i)
	}
	if len(ranges) > queuestate.MaxRanges {
		return nil, 0, fmt.Errorf("lists more than %d separate ranges; number the tasks consecutively", queuestate.MaxRanges)
	}
	return ranges, limit, nil
}

// parseAfter reads ID, or ID_INDEX for one task of an array. After a start, +MINUTES may follow.
func parseAfter(text string, when api.Dependency_Condition) (*api.Dependency, error) {
	var delay *durationpb.Duration
	if id, minutes, delayed := strings.Cut(text, "+"); delayed && when == api.Dependency_STARTED {
		n, err := parseInt(minutes, 0, maxCount)
		if err != nil {
			return nil, fmt.Errorf("%q: want a number of minutes after +", text)
		}
		text, delay = id, durationpb.New(time.Duration(n)*time.Minute)
	}
	job, index, indexed := strings.Cut(strings.TrimSuffix(text, "_*"), "_")
	id, err := strconv.ParseUint(job, 10, 64)
	d := &api.Dependency{Job: id, Condition: when, Delay: delay}
	if indexed && err == nil {
		var n uint64
		n, err = strconv.ParseUint(index, 10, 32)
		d.Index = new(uint32(n))
	}
	if err != nil || id == 0 {
		return nil, fmt.Errorf("%q: want a job ID, or ID_INDEX for one task of an array", text)
	}
	return d, nil
}

// DependencyTypes are Slurm's names for the conditions of a dependency.
var DependencyTypes = [...]string{api.Dependency_OK: "afterok", api.Dependency_ANY: "afterany", api.Dependency_NOT_OK: "afternotok",
	api.Dependency_STARTED: "after", api.Dependency_CORRESPONDING: "aftercorr"}

// ParseDependencies reads a list such as afterok:12:13,after:14_2+30,singleton. With ? in place of the commas, one suffices.
func ParseDependencies(text string) (*api.UpdateJobRequest_Dependencies, error) {
	all := &api.UpdateJobRequest_Dependencies{AnyOf: strings.Contains(text, "?")}
	if all.AnyOf && strings.Contains(text, ",") {
		return nil, fmt.Errorf("%q: join the dependencies either with commas or with ?", text)
	}
	kind := "afterany" // as in Slurm, for an ID alone
	for item := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == '?' }) {
		if item == "singleton" {
			all.Singleton = true
			continue
		}
		if item[0] < '0' || item[0] > '9' {
			kind, item, _ = strings.Cut(item, ":")
		}
		when := api.Dependency_Condition(slices.Index(DependencyTypes[:], kind))
		if when < 0 {
			return nil, fmt.Errorf("%q: the type %q is not supported; use %s or singleton", text, kind, strings.Join(DependencyTypes[:], ", "))
		}
		for id := range strings.SplitSeq(item, ":") {
			d, err := parseAfter(id, when)
			if err != nil {
				return nil, err
			}
			all.After = append(all.After, d)
		}
	}
	return all, nil
}

func (j *job) setDependencies(text string) error {
	all, err := ParseDependencies(text)
	j.req.After, j.req.Singleton, j.req.AfterAnyOf = all.GetAfter(), all.GetSingleton(), all.GetAnyOf()
	return err
}

func parseSize(text string) (int64, error) {
	n, err := jobopt.ParseMemory(text)
	return int64(n), err
}

// parseWhen reads a point in local time such as 18:00, "tomorrow 9:00", 2030-01-20 or +2h. It refuses Slurm's dates
// without a four-digit year, because 0930 and 01/02 have other readings.
func parseWhen(text string, now time.Time) (time.Time, error) {
	if offset, ok := strings.CutPrefix(text, "+"); ok {
		d, err := jobopt.ParseDuration(offset)
		return now.Add(d), err
	}
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	t, err := slurmopt.ParseTime(text, now, false)
	digits := len(text) - len(strings.TrimLeft(text, "0123456789"))
	_, notISO := time.Parse("2006-1-2", strings.FieldsFunc(text+" .", func(r rune) bool { return r == ' ' || r == 'T' || r == 't' })[0])
	if err != nil || strings.ContainsAny(text, "/.") || digits > len("18") && notISO != nil {
		return time.Time{}, fmt.Errorf("%q: want a time such as 18:00, \"tomorrow 9:00\", \"2030-01-20 18:00\" or +2h", text)
	}
	return t, nil
}

// splitList splits at commas outside quotes, and removes the quotes.
func splitList(text string) []string {
	var items []string
	var item []byte
	var quote byte
	for i := range len(text) {
		switch c := text[i]; {
		case quote != 0 && c == quote:
			quote = 0
		case quote == 0 && (c == '"' || c == '\'') && strings.IndexByte(text[i+1:], c) >= 0:
			quote = c
		case quote == 0 && c == ',':
			items, item = append(items, string(item)), nil
		default:
			item = append(item, c)
		}
	}
	return append(items, string(item))
}
