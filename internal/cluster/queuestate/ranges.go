package queuestate

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// The operations in this file take and return sets of task numbers: ranges with step 1, of which no two are adjacent.

func span(first, last uint32) Ranges { return Ranges{{first, last, 1}} }

// extend appends first..last, which must not begin before the last range does.
func (rs Ranges) extend(first, last uint32) Ranges {
	if n := len(rs); n > 0 && first <= rs[n-1].Last+1 {
		rs[n-1].Last = max(rs[n-1].Last, last)
		return rs
	}
	return append(rs, Range{first, last, 1})
}

func (rs Ranges) union(other Ranges) (out Ranges) {
	all := slices.Concat(rs, other)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.First, b.First) })
	for _, r := range all {
		out = out.extend(r.First, r.Last)
	}
	return out
}

// split returns the numbers of rs that are in other, and those that are not.
func (rs Ranges) split(other Ranges) (in, out Ranges) {
	for _, r := range rs {
		for r.First <= r.Last {
			switch {
			case len(other) > 0 && other[0].Last < r.First:
				other = other[1:]
			case len(other) == 0 || other[0].First > r.Last:
				out, r.First = out.extend(r.First, r.Last), r.Last+1
			case other[0].First > r.First:
				out, r.First = out.extend(r.First, other[0].First-1), other[0].First
			default:
				last := min(r.Last, other[0].Last)
				in, r.First = in.extend(r.First, last), last+1
			}
		}
	}
	return in, out
}

// Indexes returns the array indexes of a set of task numbers whose steps are all 1, such as Pending. A single job has
// no indexes.
func (s *Submission) Indexes(tasks Ranges) (out Ranges) {
	var base uint32 // the number of the first task of r
	for _, r := range s.Array {
		end := base + r.count() - 1
		for len(tasks) > 0 && tasks[0].First <= end {
			first, last := max(tasks[0].First, base), min(tasks[0].Last, end)
			part := Range{r.First + (first-base)*r.Step, r.First + (last-base)*r.Step, r.Step}
			if first == last {
				part.Step = 1
			}
			out = append(out, part)
			if tasks[0].Last > end {
				break
			}
			tasks = tasks[1:]
		}
		base = end + 1
	}
	return out
}

// TaskAt returns the number of the task that has an array index.
func (s *Submission) TaskAt(index uint32) (task uint32, ok bool) {
	for _, r := range s.Array {
		if (Ranges{r}).Has(index) {
			return task + (index-r.First)/r.Step, true
		}
		task += r.count()
	}
	return 0, false
}

// tasksAt returns the numbers of the tasks that have one of the indexes. Only indexes with a step cost time for each
// task that they span.
func (s *Submission) tasksAt(indexes Ranges) (out Ranges) {
	var base uint32
	for _, r := range s.Array {
		for len(indexes) > 0 && indexes[0].First <= r.Last {
			x := indexes[0]
			if x.Last >= r.First {
				first, last := uint32(0), (min(x.Last, r.Last)-r.First)/r.Step
				if x.First > r.First {
					first = (x.First-r.First-1)/r.Step + 1
				}
				if x.Step == 1 && first <= last {
					out = out.extend(base+first, base+last)
				}
				for k := first; x.Step > 1 && k <= last; k++ {
					if (r.First+k*r.Step-x.First)%x.Step == 0 {
						out = out.extend(base+k, base+k)
					}
				}
			}
			if x.Last > r.Last {
				break
			}
			indexes = indexes[1:]
		}
		base += r.count()
	}
	return out
}

// Union returns the task numbers that are in either set.
func (rs Ranges) Union(other Ranges) Ranges { return rs.union(other) }

// Split returns the task numbers of rs that are in other, and those that are not.
func (rs Ranges) Split(other Ranges) (in, out Ranges) { return rs.split(other) }

// Corresponding returns the numbers of the tasks that have the same indexes as some tasks of another array.
func (s *Submission) Corresponding(other *Submission, tasks Ranges) Ranges {
	return s.tasksAt(other.Indexes(tasks))
}

// LastJob returns the highest ID that belongs to the submission.
func (s *Submission) LastJob() ids.Job { return s.JobOf(s.Tasks() - 1) }
