package process

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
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
	own, rest := has(one), has(start(all.Count()-1))
	if own.Count() != 1 || rest.Count() != all.Count()-1 || rest.IsSet(cpusOf(&own)[0]) {
		t.Fatalf("the tasks have the processors %v and %v", cpusOf(&own), cpusOf(&rest))
	}
	if extra := has(start(1)); extra != all {
		t.Errorf("with none free, a task has only %v", cpusOf(&extra))
	}
	r.must(one.Suspend())
	if next := has(start(1)); next != own {
		t.Errorf("a task has %v, although those of a suspended one are free", cpusOf(&next))
	}
	r.must(one.Continue())
	if now := has(one); now != all {
		t.Errorf("the continued task has %v, which another has taken", cpusOf(&now))
	}
}
