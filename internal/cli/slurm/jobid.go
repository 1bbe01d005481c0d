package slurm

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

// jobID is a job as a user names it: 12, 12_3, 12_[1-5] or 12.0.
type jobID struct {
	text     string
	job      uint64
	indexes  []*api.IndexRange // ascending; empty: the whole job or array
	step     bool
	stepName string // what follows the dot
}

// parseJobIDs reads IDs that commas or white space separate.
func parseJobIDs(list string) ([]jobID, error) {
	var ids []jobID
	inside := false
	separates := func(r rune) bool {
		inside = r == '[' || inside && r != ']'
		return !inside && (r == ',' || unicode.IsSpace(r))
	}
	for text := range strings.FieldsFuncSeq(list, separates) {
		id, ok := parseJobID(text)
		if !ok {
			return nil, fmt.Errorf("invalid job id %q: want a form such as 12, 12_3 or 12_[1-5]", text)
		}
		ids = append(ids, id)
	}
	if len(ids) == 0 {
		return nil, fmt.Errorf("invalid job id %q", list)
	}
	return ids, nil
}

func parseJobID(text string) (id jobID, ok bool) {
	rest, step, isStep := strings.Cut(text, ".")
	if _, err := strconv.ParseUint(step, 10, 32); isStep && err != nil && step != "batch" && step != "extern" {
		return id, false
	}
	first, indexes, isTask := strings.Cut(rest, "_")
	n, err := strconv.ParseUint(first, 10, 63)
	id = jobID{text: text, job: n, step: isStep, stepName: step}
	if ok = err == nil && n > 0; !ok || !isTask || indexes == "*" {
		return id, ok
	}
	if inner, opened := strings.CutPrefix(indexes, "["); opened {
		if indexes, ok = strings.CutSuffix(inner, "]"); !ok {
			return id, false
		}
		indexes, _, _ = strings.Cut(indexes, "%") // squeue appends the array's limit
	}
	for item := range strings.SplitSeq(indexes, ",") {
		bounds, by, stepped := strings.Cut(item, ":")
		from, to, isRange := strings.Cut(bounds, "-")
		if !isRange {
			to = from
		}
		if !stepped {
			by = "1"
		}
		first, err1 := strconv.ParseUint(from, 10, 32)
		last, err2 := strconv.ParseUint(to, 10, 32)
		step, err3 := strconv.ParseUint(by, 10, 32)
		if cmp.Or(err1, err2, err3) != nil || last < first || step == 0 {
			return id, false
		}
		id.indexes = append(id.indexes, &api.IndexRange{First: uint32(first), Last: uint32(last - (last-first)%step), Step: uint32(step)})
	}
	id.indexes, ok = union(id.indexes)
	return id, ok
}

// union sorts ranges and merges those that overlap. It fails if ranges with a step hold more than an array can.
func union(ranges []*api.IndexRange) ([]*api.IndexRange, bool) {
	var plain, merged []*api.IndexRange
	for _, r := range ranges {
		if r.Step <= 1 {
			plain = append(plain, &api.IndexRange{First: r.First, Last: r.Last})
			continue
		}
		for i := range indexesOf([]*api.IndexRange{r}) {
			if plain = append(plain, &api.IndexRange{First: i, Last: i}); len(plain) > queuestate.MaxArray {
				return nil, false
			}
		}
	}
	slices.SortFunc(plain, func(a, b *api.IndexRange) int { return cmp.Compare(a.First, b.First) })
	for _, r := range plain {
		if n := len(merged); n > 0 && uint64(r.First) <= uint64(merged[n-1].Last)+1 {
			merged[n-1].Last = max(merged[n-1].Last, r.Last)
		} else {
			merged = append(merged, r)
		}
	}
	return merged, true
}

func indexesOf(ranges []*api.IndexRange) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for _, r := range ranges {
			for i := uint64(r.First); i <= uint64(r.Last); i += uint64(max(r.Step, 1)) {
				if !yield(uint32(i)) {
					return
				}
			}
		}
	}
}

// intersect returns the indexes of ranges that are in wanted, which is a result of union.
func intersect(ranges, wanted []*api.IndexRange) (both []*api.IndexRange) {
	for _, r := range ranges {
		step := uint64(max(r.Step, 1))
		at, _ := slices.BinarySearchFunc(wanted, r.First, func(w *api.IndexRange, first uint32) int { return cmp.Compare(w.Last, first) })
		for _, w := range wanted[at:] {
			if w.First > r.Last {
				break
			}
			from := (uint64(max(r.First, w.First)-r.First) + step - 1) / step
			to := uint64(min(r.Last, w.Last)-r.First) / step
			if from <= to {
				both = append(both, &api.IndexRange{First: r.First + uint32(from*step), Last: r.First + uint32(to*step), Step: r.Step})
			}
		}
	}
	return both
}

// narrow returns the part of j that has one of the wanted indexes.
func (j job) narrow(wanted []*api.IndexRange) (job, bool) {
	if j.task != nil {
		return j, len(intersect([]*api.IndexRange{{First: *j.task, Last: *j.task}}, wanted)) > 0
	}
	if j.tasks = intersect(j.tasks, wanted); len(j.tasks) == 1 && j.tasks[0].First == j.tasks[0].Last {
		j.task, j.tasks = &j.tasks[0].First, nil
	}
	return j, j.task != nil || len(j.tasks) > 0
}

// expand gives each task of an array a row of its own.
func expand(jobs []job) (rows []job) {
	for _, j := range jobs {
		if len(j.tasks) == 0 {
			rows = append(rows, j)
		}
		for i := range indexesOf(j.tasks) {
			rows = append(rows, job{QueueEntry: j.QueueEntry, task: &i})
		}
	}
	return rows
}
