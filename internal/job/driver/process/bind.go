package process

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A bound task has processors of its own, by the CPU affinity of its shim. The program inherits that, also from a
// restore, and a migration takes an affinity like the shim's for the node's and not for the job's. Where the
// controller is available, a cpuset keeps the program from widening its affinity.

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

// take reserves n free processors out of all: the old ones if it can, and otherwise from the given place on. If too few
// are free, it reserves none and returns all, because the kernel balances better than a fixed assignment.
func (p *processors) take(t *task, n int, all, old unix.CPUSet, from int) (set unix.CPUSet) {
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
	for i := range set { // the program may remember them, and pin later threads to them
		set[i] = old[i] & free[i]
	}
	if set != old || set.Count() != n {
		set.Zero()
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

// usable returns the processors that the node can give to the job of a group: the daemon's, within any cpuset that
// an administrator has set for all jobs.
func (g *cgroup) usable() unix.CPUSet {
	all := affinity(os.Getpid())
	dir := g.with(unified.Dir.HasCpuset)
	if dir == "" {
		return all
	}
	granted := unified.Dir(filepath.Dir(string(dir))).EffectiveCPUs()
	both := all
	for i := range both {
		both[i] &= granted[i]
	}
	return cmp.Or(both, granted, all)
}

// rebind chooses the processors of a bound task. Threads that have chosen their own keep those that the task still has.
func (t *task) rebind() {
	proc, cg := t.parts()
	n := int(t.bound.Load())
	if n == 0 || proc == nil {
		return
	}
	all := cg.usable()
	if cg.sharesProcessors(all.Count()) {
		return
	}
	// The nodes of a lab share a machine, and should not all begin with its first processor.
	old := affinity(proc.Pid)
	set := t.d.processors.take(t, n, all, old, int(t.d.cfg.Self-1)*n)
	if old == set {
		return
	}
	if old != all { // the cpuset would refuse the new affinity
		t.confine(proc.Pid, all)
	}
	defer t.confine(proc.Pid, set)
	for round, changed := 0, true; changed && round < stopRounds; round++ { // a new thread inherits from its creator
		changed = false
		for _, pid := range append(t.programPIDs(), proc.Pid) {
			for _, tid := range procinfo.Threads(pid) {
				changed = affinity(tid) == old && unix.SchedSetaffinity(tid, &set) == nil || changed
			}
		}
	}
}

// confine sets the task's cpuset. A failure leaves it with the affinity alone.
func (t *task) confine(shim int, set unix.CPUSet) {
	dirs, err := t.cpusets(shim)
	for _, dir := range dirs {
		err = errors.Join(err, dir.Confine(cpusOf(&set)))
	}
	if err != nil && !errors.Is(err, unix.ESRCH) {
		t.d.noCpuset.Do(func() { t.d.cfg.Log.Warn("cannot confine a job to its CPUs", "job", t.id, "err", err) })
	}
}

// cpusets returns the groups that decide the processors of the task and its shim, and creates the missing ones.
func (t *task) cpusets(shim int) ([]unified.Dir, error) {
	_, cg := t.parts()
	if dir := cg.with(unified.Dir.HasCpuset); dir != "" {
		// Before Linux 6.2, the shim's move to its own group would reset its affinity.
		if err := os.Mkdir(string(dir+shimSuffix), 0o755); err != nil && !errors.Is(err, os.ErrExist) {
			return nil, err
		}
		return []unified.Dir{dir, dir + shimSuffix}, nil
	}
	c, name := t.d.cg, groupName(shim)
	if c.cpuset == "" {
		return nil, nil
	}
	dir := unified.Dir(filepath.Join(c.cpuset, name))
	if slices.Contains(cg.fences, string(dir)) {
		return []unified.Dir{dir}, nil
	}
	err := unified.Dir(c.cpuset).MakeCpuset(name)
	if err != nil { // the first bound job, or the processors have changed
		err = unified.Dir(strings.TrimSuffix(c.cpuset, c.base)).MakeCpuset(filepath.Join(c.base, name))
	}
	if err == nil {
		err = dir.Write("cgroup.procs", strconv.Itoa(shim))
	}
	if err != nil {
		os.Remove(string(dir))
		return nil, err
	}
	t.addFence(string(dir))
	for _, pid := range t.programPIDs() { // a suspended task that had all processors
		_ = dir.Write("cgroup.procs", strconv.Itoa(pid)) // it may have ended
	}
	return []unified.Dir{dir}, nil
}

// addFence notes a group of cgroup.fences that the shim has joined.
func (t *task) addFence(dir string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cg = &cgroup{t.cg.dirs, append(slices.Clip(t.cg.fences), dir), t.cg.past}
}

// recoverBinding notes the processors that an earlier daemon has given the task.
func (t *task) recoverBinding(shim int) {
	set, all := affinity(shim), t.cg.usable()
	if set.Count() >= all.Count() {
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
