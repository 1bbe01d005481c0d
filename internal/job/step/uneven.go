package step

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/slurmopt"
)

// parseRepeats reads up to limit numbers in Slurm's form, such as 3(x2),1. It returns nil for any other text.
func parseRepeats(text string, limit int) (numbers []int) {
	for word := range strings.SplitSeq(text, ",") {
		value, times, _ := strings.Cut(strings.TrimSuffix(word, ")"), "(x")
		n, err := ParseCount(value)
		k, err2 := ParseCount(cmp.Or(times, "1"))
		if err != nil || err2 != nil || len(numbers)+k > limit {
			return nil
		}
		numbers = append(numbers, slices.Repeat([]int{n}, k)...)
	}
	return numbers
}

// readUneven notes the CPUs of each node, if they differ.
func (a *Allocation) readUneven() {
	cpus := parseRepeats(os.Getenv("SLURM_JOB_CPUS_PER_NODE"), len(a.Hosts))
	if len(cpus) == 0 || len(cpus) != len(a.Hosts) || slices.Min(cpus) == slices.Max(cpus) {
		return
	}
	a.nodeCPUs, a.cpus = cpus, slices.Max(cpus)
	if perCPU, err := slurmopt.ParseMemory(cmp.Or(os.Getenv("SLURM_MEM_PER_CPU"), "0")); err == nil && perCPU > 0 {
		a.memoryPerCPU, a.memory = perCPU, perCPU*int64(a.cpus)
	}
}

// on returns the allocation as if all nodes were like one.
func (a *Allocation) on(node int) *Allocation {
	if a.nodeCPUs == nil {
		return a
	}
	like := *a
	like.nodeCPUs, like.cpus = nil, a.nodeCPUs[node]
	like.memory = cmp.Or(a.memoryPerCPU*int64(like.cpus), a.memory)
	return &like
}

// nodeVariables returns those in which a node differs from the job's first.
func (a *Allocation) nodeVariables(node int) (env []string) {
	if a.nodeCPUs != nil {
		env = append(env, "SLURM_CPUS_ON_NODE="+strconv.Itoa(a.nodeCPUs[node]))
	}
	if a.memoryPerCPU > 0 {
		env = append(env, "SLURM_MEM_PER_NODE="+strconv.FormatInt(a.on(node).memory>>20, 10))
	}
	return env
}

// divideUnevenly gives a step its parts on nodes that differ. It deals the tasks out to the largest nodes, as far as they
// have CPUs. The step is then tied to those nodes, unless its parts are alike.
func (a *Allocation) divideUnevenly(s *shape, r *Request, count int) error {
	larger := func(x, y int) int { return cmp.Compare(a.nodeCPUs[y], a.nodeCPUs[x]) }
	others := slices.DeleteFunc(slices.Clone(s.allowed), func(n int) bool { return slices.Contains(s.required, n) })
	slices.SortStableFunc(others, larger)
	nodes := slices.Sorted(slices.Values(slices.Concat(s.required, others)[:count]))
	tasks, left := slices.Repeat([]int{1}, count), s.tasks-count
	for full := false; left > 0; { // once all are full, size refuses the excess or overcommits
		before := left
		for i, node := range nodes {
			if left > 0 && (full || (tasks[i]+1)*r.CPUsPerTask <= a.nodeCPUs[node]) {
				tasks[i], left = tasks[i]+1, left-1
			}
		}
		full = full || left == before
	}
	tied := false
	for i, node := range nodes {
		part, err := a.on(node).size(r, tasks[i], count)
		if err != nil {
			return err
		}
		s.parts = append(s.parts, part)
		tied = tied || part != s.parts[0]
		s.allowed = slices.DeleteFunc(s.allowed, func(other int) bool {
			_, err := a.on(other).size(r, tasks[i], count)
			return err != nil || a.nodeCPUs[other] < part.cpus
		})
	}
	if tied {
		s.required, s.allowed = nodes, nodes
	}
	return nil
}
