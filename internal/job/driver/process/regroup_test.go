package process

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/logs"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// startKept starts a detached job whose shim stays.
func (r *rig) startKept(script string, spec driver.Spec) *task {
	t := r.d.newTask(1, r.TempDir())
	t.KeepShim()
	spec.Lease = clock.Now().Add(time.Hour)
	return r.startTask(t, script, spec)
}

func TestNextJobOfAShimInheritsNothing(t *testing.T) {
	r := newRig(t)
	r.need("memory", unified.Dir.HasMemory)
	limited := driver.Spec{Limits: jobstate.Limits{Memory: small, MilliCPUs: 1000, Bind: true, Urgent: true}}
	// surroundings runs a job without limits, and returns what it sees and what its shim then holds.
	surroundings := func() (string, int) {
		task := r.startKept("(cat /proc/self/cgroup; grep Cpus_allowed: /proc/self/status; ls /proc/self/fd; set -- /proc/[0-9]*; echo $#) > seen; "+hog+" 2>/dev/null", driver.Spec{})
		exit, shim := r.wait(task), task.PID()
		if exit.Status == nil || exit.Status.Code != 0 || exit.Starved || exit.OverLimit || task.cg.hasLimits() {
			t.Fatalf("a job without limits: %+v, %+v", exit, exit.Status)
		}
		task.Recycle()
		fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", shim))
		return fmt.Sprintln(r.read("seen"), len(fds), "descriptors"), shim
	}
	want, shim := surroundings()
	for _, script := range []string{"echo out; echo err >&2", "setsid sleep 1000 & " + hog, "echo x > ready; " + gate} {
		task := r.startKept(script, limited)
		if script[:6] == "echo x" {
			r.await("ready")
			r.must(task.Suspend())
			r.write("go")
			r.must(task.Continue())
		}
		if exit := r.wait(task); exit.Draining == nil || task.PID() != shim {
			t.Fatalf("%s: %+v in shim %d, not %d", script, exit, task.PID(), shim)
		}
		size := logs.Size(task.dir)
		task.Recycle()
		if got, next := surroundings(); got != want || next != shim || logs.Size(task.dir) != size {
			t.Errorf("after %s, a job in shim %d sees\n%s\nand in the new shim %d\n%s", script, next, got, shim, want)
		}
	}

	attached := r.start("", "true", limited)
	r.wait(attached)
	attached.Recycle()
	if got, _ := surroundings(); got != want {
		t.Errorf("after an attached job:\n%s\nwant\n%s", got, want)
	}
}

// The next daemon knows the end of a job only by the end of its shim.
func TestKeptShimEndsWithItsDaemon(t *testing.T) {
	r := newRig(t)
	for _, endsFirst := range []bool{false, true} {
		os.Remove(filepath.Join(r.cwd, "go"))
		first := r.startKept(gate+"; exit 3", driver.Spec{})
		next := r.recover(first)
		if endsFirst {
			r.write("go")
			r.wait(first)
		}
		first.link.Close()
		r.write("go")
		testenv.Await(t, "the shim ends", func() bool { return procinfo.StatOf(first.PID()).State == 'Z' })
		if exit := r.wait(next); exit.Status == nil || exit.Status.Code != 3 {
			t.Errorf("%+v", exit)
		}
	}
}
