package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// lose gives up a node's jobs, as the leader does.
func (r *rig) lose(n ids.Node) {
	jobs, _ := r.reg.List(r.ctx())
	for _, j := range jobs {
		if j.Node == n && !j.State.Finished() {
			j.State, j.End, j.Text = jobstate.Lost, time.Now().UnixNano(), fmt.Sprintf("node %v died", n)
			r.reg.Put(j)
		}
	}
}

// isFrozen asks the kernel about a shim's program.
func isFrozen(shim int) bool {
	for _, pid := range procinfo.Children(shim) {
		events, _ := os.ReadFile(filepath.Join(cgroup.Mount(), cgroup.Of(pid), "cgroup.events"))
		if strings.Contains(string(events), "frozen 1") || procinfo.StatOf(pid).State == 'T' {
			return true
		}
	}
	return false
}

// lapse lets the sessions expire, and waits until the job is frozen.
func (r *rig) lapse(j *job) {
	r.silent.Store(true)
	until(r.t, "the job is frozen", func() bool { return isFrozen(j.task.PID()) })
}

// A shell with job control would take a stopped command for finished.
func TestFreezeIsInvisible(t *testing.T) {
	if cgroup.Mount() == "" {
		testenv.Missing(t, "needs cgroup v2")
	}
	r, dir := newRig(t), t.TempDir()
	id := r.detach("--restart", "bash", "-c", `cd $0; set -m; trap 'exit 3' CONT; sh -c 'touch began; until [ -e end ]; do sleep 0.02; done; exit 7'; exit $?`, dir)
	until(t, "it runs", func() bool { _, err := os.Stat(dir + "/began"); return err == nil })
	j := r.only()
	r.lapse(j)
	if why := j.info().Frozen; !strings.Contains(why, "lost contact") {
		t.Errorf("frozen because %q", why)
	}
	os.WriteFile(dir+"/end", nil, 0o644)
	r.silent.Store(false)
	if end := r.wait(id); end.ExitCode() != 7 || end.Incarnation != 1 {
		t.Errorf("%+v", end)
	}
}

func TestFreezeInterruptsNoCall(t *testing.T) {
	if cgroup.Mount() == "" {
		testenv.Missing(t, "needs cgroup v2")
	}
	r := newRig(t)
	id := r.detach("--restart", "perl", "-e", `semop(semget(0, 1, 0600), pack("s!3", 0, -1, 0)); exit 1`)
	j := r.only()
	waits := func() bool {
		return slices.ContainsFunc(procinfo.Children(j.task.PID()), func(pid int) bool {
			where, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", pid))
			return strings.Contains(string(where), "semtimedop")
		})
	}
	until(t, "it waits", waits)
	r.lapse(j)
	r.silent.Store(false)
	until(t, "it waits again", waits)
	r.kill(id, int32(unix.SIGKILL))
}

func TestFreezeStopsTheGracePeriod(t *testing.T) {
	r, dir := newRig(t), t.TempDir()
	id := r.detach("--restart", "--patience", "1m", "sh", "-c", `cd $0; trap ': >saved; exit' TERM; : >began; while :; do sleep 0.02; done`, dir)
	until(t, "it runs", func() bool { _, err := os.Stat(dir + "/began"); return err == nil })
	j := r.only()
	r.lapse(j)
	go j.terminate(j.limit.exceeded())
	due := time.Now().Add(killAfter + time.Second)
	until(t, "the grace period has passed", func() bool { return time.Now().After(due) })
	r.silent.Store(false)
	r.wait(id)
	if _, err := os.Stat(dir + "/saved"); err != nil {
		t.Error(err)
	}
}

func TestFreezeStopsTheTimeLimit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	id := r.detach("--restart", "--timeout", "5s", "sleep", "1000")
	j := r.only()
	due := clock.Instant(j.meta.snapshot().Until)
	r.lapse(j)
	left := due.Sub(j.lease.until())
	until(t, "the limit has passed", func() bool { return clock.Now() > due.Add(killAfter) })
	thawed := time.Now()
	r.silent.Store(false)
	if end := r.wait(id); end.ExitCode() != codeTimeout || time.Unix(0, end.End).Sub(thawed) < left {
		t.Errorf("it ended %v after the thaw, with %v left: %+v", time.Since(thawed), left, end)
	}
}

func TestThawKeepsASuspension(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	r.detach("--restart", "sleep", "1000")
	j := r.only()
	r.lapse(j)
	if err := j.suspension.suspend(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.silent.Store(false)
	for range 3 {
		last := j.lease.until()
		until(t, "the lease is renewed", func() bool { return j.lease.until() > last })
	}
	if !isFrozen(j.task.PID()) {
		t.Error("the suspended job runs")
	}
	until(t, "it resumes", func() bool { return j.suspension.resume() == nil && !isFrozen(j.task.PID()) })
}

func TestNextDaemonThaws(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "1000")
	shim := r.only().task.PID()
	r.stop()
	until(t, "the job is frozen", func() bool { return isFrozen(shim) })
	r.up()
	until(t, "the job is thawed", func() bool { return !isFrozen(shim) })
	if err := r.kill(id, int32(unix.SIGTERM)); err != nil {
		t.Error(err)
	}
	if end := r.wait(id); end.Signal != int(unix.SIGTERM) || end.Incarnation != 1 {
		t.Errorf("%+v", end)
	}
}

// A job that has ended elsewhere must not run again when its first node returns, even if its record is gone.
func TestForgottenJobDoesNotThaw(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "1000")
	j := r.only()
	r.lapse(j)
	if err := r.reg.Forget(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	r.silent.Store(false)
	until(t, "the job is killed", func() bool { return closed(j.task.Done()) })
}
