package process

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A bound task has processors of its own, by the CPU affinity of its shim. The program inherits that, also from a
// restore, and a migration takes an affinity like the shim's for the node's and not for the job's.

// processors knows which tasks have which processors.
type processors struct {
	mu    sync.Mutex
	taken map[*task]unix.CPUSet
}

// cpusOf lists a set.
func cpusOf(set *unix.CPUSet) (cpus []int) {
	for cpu, n := 0, set.Count(); len(cpus) < n; cpu++ {
		if set.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return cpus
}

// affinity returns the processors of a thread, or none if it has ended.
func affinity(tid int) (set unix.CPUSet) {
	_ = unix.SchedGetaffinity(tid, &set)
	return set
}

// take reserves n free processors out of all, beginning the search at the given place. If too few are free, it
// reserves none and returns all, because the kernel balances better than a fixed assignment.
func (p *processors) take(t *task, n int, all unix.CPUSet, from int) (set unix.CPUSet) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.taken, func(other *task, _ unix.CPUSet) bool { return other == t || other.ended() })
	free := all
	for _, theirs := range p.taken {
		for i := range free {
			free[i] &^= theirs[i]
		}
	}
	if free.Count() < n {
		return all
	}
	cpus := cpusOf(&all)
	for i := from; set.Count() < n; i++ {
		if cpu := cpus[i%len(cpus)]; free.IsSet(cpu) {
			set.Set(cpu)
		}
	}
	p.taken[t] = set
	return set
}

// hold reserves a set for a task; the empty set releases what it has.
func (p *processors) hold(t *task, set unix.CPUSet) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.taken[t] = set
}

func (t *task) ended() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// bind gives the task its processors if l asks for that. A failure leaves it with more, under the same quota.
func (t *task) bind(l jobstate.Limits) {
	if n := int(l.MilliCPUs / 1000); l.Bind && n > 0 && l.MilliCPUs%1000 == 0 {
		t.bound.Store(int32(n))
		t.rebind()
	}
}

// rebind chooses the processors of a bound task. Threads that have chosen their own keep them.
func (t *task) rebind() {
	proc, cg := t.parts()
	n, all := int(t.bound.Load()), affinity(os.Getpid())
	if n == 0 || proc == nil || cg.sharesProcessors(all.Count()) {
		return
	}
	// The nodes of a lab share a machine, and should not all begin with its first processor.
	old, set := affinity(proc.Pid), t.d.processors.take(t, n, all, int(t.d.cfg.Self-1)*n)
	for round, changed := 0, old != set; changed && round < stopRounds; round++ { // a new thread inherits from its creator
		changed = false
		for _, pid := range append(t.programPIDs(), proc.Pid) {
			for _, tid := range procinfo.Threads(pid) {
				changed = affinity(tid) == old && unix.SchedSetaffinity(tid, &set) == nil || changed
			}
		}
	}
}

// recoverBinding notes the processors that an earlier daemon has given the task.
func (t *task) recoverBinding(shim int) {
	set, all := affinity(shim), affinity(os.Getpid())
	if set == all {
		return
	}
	if t.bound.Store(int32(set.Count())); !t.marked(suspendedFile) {
		t.d.processors.hold(t, set)
	}
}

// sharesProcessors reports whether a quota above the job's group grants fewer CPUs than there are processors. The
// node is then one of several tenants, and cannot know which processors the others use.
func (g *cgroup) sharesProcessors(processors int) bool {
	dir := g.with(unified.Dir.HasCPU)
	return dir != "" && slices.ContainsFunc((&cgroup{dirs: []string{filepath.Dir(string(dir))}}).lineage(), func(up string) bool {
		quota, ok := unified.Dir(up).CPULimit()
		return ok && quota < float64(processors)
	})
}
