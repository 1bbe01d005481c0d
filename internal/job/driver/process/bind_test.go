package process

import (
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
)

func TestBoundTasksHaveProcessorsOfTheirOwn(t *testing.T) {
	r, all := newRig(t), affinity(os.Getpid())
	start := func(cpus int) *task {
		return r.start(t.TempDir(), "exec sleep 1000", driver.Spec{Limits: jobstate.Limits{MilliCPUs: 1000 * int64(cpus), Bind: true}})
	}
	has := func(t *task) unix.CPUSet { return affinity(t.firstPID()) }
	one := start(1)
	if all.Count() < 2 || one.cg.sharesProcessors(all.Count()) {
		testenv.Missing(t, "needs two processors without a quota")
	}
	other := start(all.Count() - 1)
	own, rest := has(one), has(other)
	if own.Count() != 1 || rest.Count() != all.Count()-1 || rest.IsSet(cpusOf(&own)[0]) {
		t.Fatalf("the tasks have the processors %v and %v", cpusOf(&own), cpusOf(&rest))
	}
	if extra := has(start(1)); extra != all {
		t.Errorf("with none free, a task has only %v", cpusOf(&extra))
	}
	r.must(one.Suspend())
	r.must(other.Suspend())
	if r.must(other.Continue()); has(other) != rest {
		t.Errorf("a continued task has lost the processors %v, which were free", cpusOf(&rest))
	}
	if next := has(start(1)); next != own {
		t.Errorf("a task has %v, although those of a suspended one are free", cpusOf(&next))
	}
	r.must(one.Continue())
	if now := has(one); now != all {
		t.Errorf("the continued task has %v, which another has taken", cpusOf(&now))
	}
}

func TestBoundTasksCannotWidenTheirAffinity(t *testing.T) {
	r, all := newRig(t), affinity(os.Getpid())
	if !unified.Dir(r.d.cg.v2).HasCpuset() && r.d.cg.cpuset == "" {
		testenv.Missing(t, "needs the cpuset cgroup controller")
	}
	start := func(cpus int) *task {
		return r.start(t.TempDir(), "exec sleep 1000", driver.Spec{Limits: jobstate.Limits{MilliCPUs: 1000 * int64(cpus), Bind: true}})
	}
	// widest returns what the program gets if it asks for all processors.
	widest := func(t *task) unix.CPUSet {
		pid := t.programPIDs()[0]
		r.must(unix.SchedSetaffinity(pid, &all))
		return affinity(pid)
	}
	first := start(1)
	if all.Count() < 2 || first.cg.sharesProcessors(all.Count()) {
		testenv.Missing(t, "needs two processors without a quota")
	}
	own := widest(first)
	if own.Count() != 1 {
		t.Fatalf("a task with one CPU can have %v", cpusOf(&own))
	}
	r.must(first.Suspend())
	if shim := affinity(first.PID()); shim != own {
		t.Errorf("the shim has %v after it has left the job's group, and the job %v", cpusOf(&shim), cpusOf(&own))
	}

	again := r.recover(first)
	defer unix.Close(again.pidfd)
	if got := widest(start(1)); got != own {
		t.Fatalf("the next task has %v, not %v", cpusOf(&got), cpusOf(&own))
	}
	r.must(again.Continue())
	if got := widest(again.task); got.Count() != 1 || got == own || got != affinity(again.PID()) {
		t.Errorf("continued by the next daemon, the task can have %v; it had %v", cpusOf(&got), cpusOf(&own))
	}
	if !slices.Equal(again.cg.fences, first.cg.fences) {
		t.Errorf("the next daemon would remove %v, not %v", again.cg.fences, first.cg.fences)
	}
}
