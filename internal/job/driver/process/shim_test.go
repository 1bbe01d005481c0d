package process

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/shim"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The test binary is the shim too. Only init is sure to run on the main thread.
func init() {
	if slices.Equal(os.Args, []string{shimName, shim.Arg}) {
		shim.Main()
	}
}

// rig runs scripts in real shims.
type rig struct {
	*testing.T
	d   *Driver
	cwd string
}

func newRig(t *testing.T) *rig {
	testenv.Root(t, "shims have namespaces and cgroups of their own")
	d, err := New(Config{Self: 1, Exe: "/proc/self/exe", Dir: t.TempDir(), Log: slog.Default(), Jobs: func() int { return 1 },
		Cgroup: fmt.Sprintf("unum-test-%d-%s", os.Getpid(), t.Name()), Output: logs.Bound{Most: 1 << 20}})
	if err == nil {
		err = d.Open()
	}
	if err != nil {
		t.Fatal(err)
	}
	d.recycleLimit = time.Minute
	d.base = t.Context() // Serve would fill the pool
	t.Cleanup(func() {
		d.Close()
		for _, base := range d.cg.allBases() {
			if exists(base) {
				t.Errorf("%s is left", base)
			}
		}
	})
	return &rig{t, d, t.TempDir()}
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) need(what string, controller func(unified.Dir) bool) {
	r.Helper()
	dirs := r.d.cg.bases()
	if r.d.cg.cpu != "" {
		dirs = append(slices.Clip(dirs), filepath.Dir(r.d.cg.cpu))
	}
	if (&cgroup{dirs: dirs}).with(controller) == "" {
		testenv.Missing(r, "needs the %s cgroup controller", what)
	}
}

// start starts a script, as a detached job if dir is set.
func (r *rig) start(dir, script string, spec driver.Spec) *task {
	r.Helper()
	return r.startTask(r.d.newTask(1, dir), script, spec)
}

func (r *rig) startTask(t *task, script string, spec driver.Spec, beforeStart ...func()) *task {
	r.Helper()
	set, err := t.Create()
	r.must(err)
	r.Cleanup(func() {
		t.Kill()
		t.Reap(nil)
		set.Close()
	})
	for _, f := range beforeStart {
		f()
	}
	spec.Program = jobapi.Program{Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte(script)}, Cwd: []byte(r.cwd),
		Stdio: [3]uint8{jobapi.Null, jobapi.Null, jobapi.Null}}
	if t.dir != "" { // the shim copies both outputs to the directory
		spec.Program.Stdio = [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Pipe}
	}
	_, err = t.Start(&spec)
	r.must(err)
	return t
}

func (r *rig) wait(t driver.Task) driver.Exit {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	exit, err := t.Wait(ctx, func(*jobapi.Stopped) { r.Error("the program is reported as stopped") })
	r.must(err)
	return exit
}

// watch has the driver watch a task, as Wait does, until the test ends.
func (r *rig) watch(t *task) { r.Cleanup(t.watch()) }

// recover returns a detached task as the next daemon sees it.
func (r *rig) recover(t *task) *recovered {
	r.Helper()
	again, alive := r.d.Recover(t.id, t.dir, t.Handle())
	if !alive {
		r.Fatal("the task has ended")
	}
	return again.(*recovered)
}

func (r *rig) read(file string) string {
	b, _ := os.ReadFile(filepath.Join(r.cwd, file))
	return strings.TrimSpace(string(b))
}

func (r *rig) await(file string) {
	r.Helper()
	testenv.Await(r, "the job writes "+file, func() bool { return r.read(file) != "" })
}

func (r *rig) write(file string) {
	r.must(os.WriteFile(filepath.Join(r.cwd, file), []byte("x"), 0o644))
}

const (
	small = 64 << 20
	hog   = "dd if=/dev/zero of=/dev/null bs=200M count=1"
	gate  = "until test -e go; do sleep 0.02; done"
)

var smallMemory = driver.Spec{Limits: jobstate.Limits{Memory: small}}

func TestMemoryLimit(t *testing.T) {
	r := newRig(t)
	r.need("memory", unified.Dir.HasMemory)
	for _, script := range []string{hog + "; exit 0", hog + "; sleep 1000"} {
		for _, dir := range []string{"", t.TempDir()} {
			if exit := r.wait(r.start(dir, script, smallMemory)); !exit.OverLimit || exit.Peak < small {
				t.Errorf("%s: %+v", script, exit)
			}
		}
	}

	task := r.recover(r.start(t.TempDir(), gate+"; "+hog+"; sleep 1000", smallMemory))
	r.write("go")
	if exit := r.wait(task); !exit.OverLimit {
		t.Errorf("recovered: %+v", exit)
	}
}

func TestSparedTaskOutlivesAKill(t *testing.T) {
	r := newRig(t)
	r.need("memory", unified.Dir.HasMemory)
	task := r.recover(r.start(t.TempDir(), gate+"; "+hog+"; sleep 1; exit 7", smallMemory))
	task.Spare() // otherwise, the watch would end it within the script's last second
	r.write("go")
	if exit := r.wait(task); !exit.OverLimit || exit.Status == nil || exit.Status.Code != 7 {
		t.Errorf("%+v, status %+v", exit, exit.Status)
	}
}

func TestWithinTheMemoryLimit(t *testing.T) {
	r := newRig(t)
	r.need("memory", unified.Dir.HasMemory)
	var fs unix.Statfs_t
	if r.must(unix.Statfs(r.cwd, &fs)); fs.Type == unix.TMPFS_MAGIC {
		testenv.Missing(t, "needs a temporary directory on a disk")
	}
	exit := r.wait(r.start(t.TempDir(), "dd if=/dev/zero of=/dev/null bs=60M count=1 && dd if=/dev/zero of=big bs=1M count=200 && cat big > /dev/null", smallMemory))
	if exit.OverLimit || exit.Starved || exit.Status == nil || exit.Status.Code+exit.Status.Signal != 0 || exit.Peak < 50<<20 || exit.Peak > small {
		t.Errorf("%+v, %+v", exit, exit.Status)
	}
}

func TestCPULimit(t *testing.T) {
	r := newRig(t)
	r.need("cpu", unified.Dir.HasCPU)
	task := r.start("", "while :; do :; done", driver.Spec{Limits: jobstate.Limits{MilliCPUs: 20}})
	r.watch(task)
	dir := task.cg.with(unified.Dir.HasCPU)
	testenv.Await(t, "the program is throttled, and the shim is not", func() bool {
		n, _ := dir.Field("cpu.stat", "nr_throttled")
		pids := dir.Pids()
		return n > 0 && len(pids) == 1 && pids[0] != task.PID()
	})
}

// halted reports whether no process of a task can run.
func halted(t *task) bool {
	if t.cg.canFreeze() {
		n, _ := unified.Dir(filepath.Dir(t.cg.file("cgroup.freeze"))).Field("cgroup.events", "frozen")
		return n == 1
	}
	return !slices.ContainsFunc(t.programPIDs(), func(pid int) bool { return !strings.ContainsRune("TZD", rune(procinfo.StatOf(pid).State)) })
}

func TestSuspend(t *testing.T) { testSuspend(newRig(t)) }

func TestSuspendWithoutFreezer(t *testing.T) {
	r := newRig(t)
	r.d.cg.close()
	r.d.cg = &cgroups{}
	testSuspend(r)
}

func testSuspend(r *rig) {
	first := r.start(r.TempDir(), "echo x > ready; "+gate+"; echo x > done", driver.Spec{})
	r.await("ready")
	r.must(first.Suspend())
	testenv.Await(r, "no process runs", func() bool { return halted(first) })
	r.write("go")
	task := r.recover(first)
	if r.must(task.Suspend()); !task.Suspended() || !halted(first) || r.read("done") != "" {
		r.Fatal("the task does not stay suspended for the next daemon")
	}
	if r.must(task.Continue()); task.Suspended() {
		r.Error("the task is still suspended")
	}
	if exit := r.wait(task); exit.Status == nil || exit.Status.Code != 0 || r.read("done") == "" {
		r.Errorf("%+v", exit)
	}

	killed := r.start(r.TempDir(), "sleep 1000", driver.Spec{})
	r.must(killed.Suspend())
	killed.Kill()
	r.wait(killed)
}

func TestLeaseOfASuspendedTask(t *testing.T) {
	r := newRig(t)
	if r.d.cg.v2 == "" {
		testenv.Missing(t, "needs cgroup v2")
	}
	task := r.start("", "sleep 1000", driver.Spec{Lease: clock.Now().Add(2 * time.Second)})
	if err := task.Suspend(); err != nil && len(task.programPIDs()) > 0 { // on a slow machine the lease may be over
		t.Fatal(err)
	}
	if exit := r.wait(task); exit.Status != nil {
		t.Errorf("%+v", exit.Status)
	}
}

func TestBroadcast(t *testing.T) {
	r := newRig(t)
	const script = `trap 'echo 1 >> first' USR1; trap 'echo 2 >> first' USR2
		setsid sh -c "trap 'echo 1 >> other' USR1; trap 'echo 2 >> other' USR2; echo x > ready; while :; do sleep 1000 & wait; done" &
		while :; do wait; done`
	first := r.start(t.TempDir(), script, driver.Spec{})
	r.await("ready")
	again := r.recover(first)
	defer unix.Close(again.pidfd)
	for _, task := range []driver.Broadcaster{first, again} {
		r.must(task.SignalFirst(int(unix.SIGUSR1)))
		r.await("first")
		r.must(task.SignalOthers(int(unix.SIGUSR2)))
		r.await("other")
		if r.read("first") != "1" || r.read("other") != "2" {
			t.Errorf("the first process got %q, the other %q", r.read("first"), r.read("other"))
		}
		r.must(os.Remove(r.cwd + "/first"))
		r.must(os.Remove(r.cwd + "/other"))
	}
}
