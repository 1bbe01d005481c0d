package process

import (
	"testing"

	"github.com/unum-os/unum/internal/job/driver"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/devfilter"
)

// The shim's threads do not count: of five processes, two are the script and its subshell.
func TestProcessLimit(t *testing.T) {
	r := newRig(t)
	r.need("pids", func(d unified.Dir) bool { return d.Has("pids.max") })
	const forks = "; (for i in 1 2 3 4 5 6 7 8; do sleep 1000 & echo $i > started; done) || echo x > refused; exec sleep 1000"
	task := r.start(t.TempDir(), "echo x > ready; "+gate+forks, driver.Spec{})
	r.await("ready")
	r.must(task.LimitProcesses(5))
	r.write("go")
	r.await("refused")
	if got := r.read("started"); got != "3" {
		t.Errorf("%q more processes have started, want 3", got)
	}
}

func TestDeniedDevices(t *testing.T) {
	r := newRig(t)
	full, err := devfilter.Of("/dev/full")
	r.must(err)
	const probe = "echo $(for d in full zero; do (: < /dev/$d) && echo $d; done) > "
	task := r.d.newTask(1, t.TempDir())
	r.wait(r.startTask(task, probe+"denied", smallMemory, func() { r.must(task.DenyDevices([]devfilter.Device{full})) }))
	r.wait(r.start(t.TempDir(), probe+"next", driver.Spec{}))
	if denied, next := r.read("denied"), r.read("next"); denied != "zero" || next != "full zero" {
		t.Errorf("the job opens %q, and the next one %q", denied, next)
	}
}
