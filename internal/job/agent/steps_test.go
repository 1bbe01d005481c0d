package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// buildCore builds the program that has srun, and links that name to the light binary.
var buildCore = sync.OnceValue(func() error {
	dir := filepath.Dir(unumBin)
	b := exec.Command("go", "build", "-o", dir+"/unum-core", "github.com/unum-os/unum/cmd/unum-core")
	b.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := b.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return os.Symlink(unumBin, dir+"/srun")
})

// newGang places a script on n2 and n1, with two CPUs on each. It can call srun, and "./task SCRIPT", which creates the
// file up.RANK, runs its argument and then idles.
func newGang(t *testing.T, script string) *queuedTask {
	if err := buildCore(); err != nil {
		t.Fatal(err)
	}
	q, bin := queueOn(newRigAt(t, 2), script), filepath.Dir(unumBin)
	q.Nodes, q.Each.CPUs = []ids.Node{2, 1}, 2*queuestate.CPU
	q.launch.Batch = &proto.Batch{Slurm: true, Output: [2][]byte{[]byte("out")}}
	q.launch.Program.Env = [][]byte{[]byte("PATH=" + bin + ":/bin:/usr/bin"), []byte("UNUM_CORE=" + bin + "/unum-core")}
	task := "#!/bin/bash\nrank=$SLURM_PROCID\neval \"$1\"\n: >up.$rank\nwhile :; do sleep 1000 & wait $!; done\n"
	if err := os.WriteFile(q.dir+"/task", []byte(task), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the job's output:\n%s", q.file("out"))
		}
	})
	return q
}

func (q *queuedTask) await(names ...string) {
	q.t.Helper()
	for _, name := range names {
		testenv.Await(q.t, "the job creates "+name, func() bool { return exists(filepath.Join(q.dir, name)) })
	}
}

func (q *queuedTask) create(name string) {
	if err := os.WriteFile(filepath.Join(q.dir, name), nil, 0o644); err != nil {
		q.t.Fatal(err)
	}
}

func (q *queuedTask) signal(sig syscall.Signal, target proto.Target, step uint32) {
	q.t.Helper()
	if err := q.home.Signal(q.ctx(), proto.SignalReq{Job: q.Job, Signal: int(sig), Target: target, Step: step}); err != nil {
		q.t.Fatal(err)
	}
}

func (q *queuedTask) wantSteps(r jobstate.Job, want string) {
	q.t.Helper()
	var got []string
	for _, s := range r.Steps {
		state := []string{"", "running", "completed", "failed", "cancelled", "timeout", "oom"}[s.State]
		got = append(got, fmt.Sprintf("%d %s %v %s %d:%d", s.Number, s.Name, s.Nodes, state, s.Code, s.Signal))
	}
	if strings.Join(got, "; ") != want {
		q.t.Errorf("the steps are\n%s\nwant\n%s", strings.Join(got, "; "), want)
	}
}

const untilGo = "until [ -e go ]; do sleep 0.02; done"

func TestStepsAreRecorded(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q := newGang(t, `echo $TMPDIR; srun -N2 true; srun -n1 -J named sh -c 'exit 3' 2>&-; srun -n1 -t 0:01 sleep 100 2>&-
		srun -n1 -w host-n1 bash -c 'for ((i = 0; i < 100000; i++)); do :; done'
		srun -N2 ./task 2>&- & `+untilGo) // that srun may live long enough to report the end of its tasks
	q.follow(queuestate.Run)
	q.await("up.0", "up.1")
	testenv.Await(t, "the cluster state has the running step", func() bool { return len(q.recorded().Steps) == 5 })
	q.create("go")
	r := q.end()
	q.wantSteps(r, "0 true [n2 n1] completed 0:0; 1 named [n2] failed 3:0; 2 sleep [n2] timeout 0:15; 3 bash [n1] completed 0:0; 4 task [n2 n1] cancelled 0:15")
	if r.ExitCode() != 0 || q.file("out") != "/tmp\n" || len(q.mgrs[1].unfinished(false)) != 0 {
		t.Errorf("%+v; left on the other node: %v", r, q.mgrs[1].Jobs())
	}
	if s := r.Steps[3]; s.CPU < int64(50*time.Millisecond) || r.CPU < s.CPU || s.Peak == 0 || r.Steps[2].Peak == 0 {
		t.Errorf("the job has used %d ns, and its steps are %+v", r.CPU, r.Steps)
	}
}

func TestSignalsReachTheirTargetsOnce(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	const traps = `for s in USR1 USR2 XCPU HUP; do trap "echo $s >>heard.$rank" $s; done`
	q := newGang(t, `rank=script; `+traps+`; export traps='`+traps+`'
		srun -N2 ./task "$traps" &
		SLURM_PROCID=plain ./task "$traps" &
		until [ -e up.0 ]; do sleep 0.02; done; srun -n1 ./task "rank=second; $traps" &
		until wait $!; do [ $? = 137 ] && break; done; : >ended; while :; do wait; done`)
	q.launch.Timeout, q.launch.Batch.Signal, q.launch.Batch.Before = int64(time.Hour), int(syscall.SIGXCPU), int64(time.Minute)
	q.follow(queuestate.Run)
	q.await("up.0", "up.1", "up.plain", "up.second")
	want := map[string]string{}
	heard := func(sig string, ranks ...string) {
		t.Helper()
		for _, rank := range ranks {
			want[rank] += sig + "\n"
			testenv.Await(t, rank+" hears "+sig, func() bool { return len(q.file("heard."+rank)) >= len(want[rank]) })
		}
	}
	j := q.mgrs[2].parent(q.Job)
	until(t, "its node has set the time limit", movable{j}.Started)
	j.mu.Lock()
	j.limit.deadline = clock.Now().Add(time.Minute)
	j.limit.setAlarms()
	j.mu.Unlock()
	heard("XCPU", "0", "1", "second")
	q.signal(syscall.SIGUSR1, proto.ToScript, 0)
	heard("USR1", "script")
	q.signal(syscall.SIGUSR2, proto.ToStep, 0)
	heard("USR2", "0", "1")
	q.signal(syscall.SIGHUP, proto.ToAll, 0)
	heard("HUP", "0", "1", "second", "script", "plain")
	q.signal(syscall.SIGKILL, proto.ToStep, 1)
	q.await("ended")
	if err := q.home.Signal(q.ctx(), proto.SignalReq{Job: q.Job, Signal: 1, Target: proto.ToStep, Step: 1}); !errs.Has(err, errs.NotFound) {
		t.Errorf("a signal for a step that has ended: %v", err)
	}
	if err := q.home.Signal(q.ctx(), proto.SignalReq{Job: q.Job, Signal: 1, Target: proto.ToAll, UID: 1001}); !errs.Has(err, errs.Permission) {
		t.Errorf("another user's signal: %v", err)
	}
	q.wantSteps(j.record(), "0 task [n2 n1] running 0:0; 1 task [n2] cancelled 0:9")
	q.follow(queuestate.Stop)
	q.end()
	for rank := range want {
		if got := q.file("heard." + rank); got != want[rank] {
			t.Errorf("%s has heard %q, want %q", rank, got, want[rank])
		}
	}
}

func TestStepsGetTheGracePeriod(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q := newGang(t, `srun -N2 ./task 'trap "echo TERM >>saved.$rank; sleep 0.5; echo saved >>saved.$rank; exit" TERM'; echo end`)
	q.follow(queuestate.Run)
	q.await("up.0", "up.1")
	q.follow(queuestate.Stop)
	r := q.end()
	if got := q.file("saved.0") + q.file("saved.1"); r.ExitCode() != 143 || got != "TERM\nsaved\nTERM\nsaved\n" || r.Steps[0].State != jobstate.StepCancelled {
		t.Errorf("%+v, saved: %q", r, got)
	}
}

func TestStepOutlivesItsScript(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q := newGang(t, `(srun -N2 ./task 'trap "echo TERM >>saved.$rank; sleep 0.5; echo saved >>saved.$rank; exit" TERM'; true) &
		until [ -e up.0 ] && [ -e up.1 ]; do sleep 0.02; done`)
	q.follow(queuestate.Run)
	r := q.end()
	if got := q.file("saved.0") + q.file("saved.1"); r.ExitCode() != 0 || got != "TERM\nsaved\nTERM\nsaved\n" {
		t.Errorf("%+v, saved: %q", r, got)
	}
}

func TestStepOutOfMemoryFailsItsJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	for _, host := range []string{"host-n1", "host-n2"} {
		t.Run(host, func(t *testing.T) {
			q := newGang(t, "srun -n1 -w "+host+" dd if=/dev/zero of=/dev/null bs=300M count=1; true")
			q.sub.Request.Each.Memory = 80 << 20
			q.follow(queuestate.Run)
			if r := q.end(); r.Cause != jobstate.OverMemory || r.ExitCode() != 137 || r.Peak < 70<<20 || len(r.Steps) != 1 || r.Steps[0].State != jobstate.StepOutOfMemory {
				t.Errorf("%+v", r)
			}
		})
	}
}

// The shell starts the filter as a child of the process that becomes srun. It is no part of the step.
func TestFilterOutlivesItsStep(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q := newGang(t, `bash -c 'exec srun -n1 echo result > >(cat >filtered; : >finished)'; until [ -e finished ]; do sleep 0.02; done`)
	q.follow(queuestate.Run)
	if r := q.end(); r.ExitCode() != 0 || q.file("filtered") != "result\n" {
		t.Errorf("%+v; the filter wrote %q", r, q.file("filtered"))
	}
}

// A caller that reattaches can name another user's job as its part.
func TestPartsAreSignalledAsTheirUser(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	victim := q.start()
	other := (&job{m: victim.m}).assemble()
	other.rec.Spec.UID = victim.record().Spec.UID + 1
	p := &part{of: other, id: q.Job, node: victim.m.cfg.Self}
	other.steps.parts = []*part{p}
	if err := p.signal(victim.m.cfg.RPC, proto.SignalReq{Signal: int(syscall.SIGKILL)}); err == nil {
		t.Error("the signal was accepted")
	}
	if other.steps.killParts(nil); closed(victim.over) {
		t.Errorf("the job has ended: %+v", victim.record())
	}
}

// Another process has the PID of a step's srun, and that of a part's front end.
func TestReusedPIDsGetNoSignal(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	j, other := q.start(), exec.Command("sleep", "1000")
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	pid := other.Process.Pid
	j.steps.mu.Lock()
	j.steps.live = map[uint32]*liveStep{0: {srun: pid, born: procinfo.StatOf(pid).Born - 1}}
	j.steps.mu.Unlock()
	q.signal(syscall.SIGTERM, proto.ToSteps, 0)
	ended := &part{of: j, id: q.Job + 1, node: j.m.cfg.Self, caller: pid}
	if err := ended.signal(j.m.cfg.RPC, proto.SignalReq{Signal: int(syscall.SIGHUP)}); err != nil {
		t.Error(err)
	}
	other.Process.Kill()
	if other.Wait(); other.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL { // the first fatal signal counts
		t.Errorf("the other process: %v", other.ProcessState)
	}
}

// mpirun has not started the tasks of a part yet. After NotFound, the job's node signals the part's front end.
func TestSignalBeforeTheRanksIsNotLost(t *testing.T) {
	j := newQueuedTask(t, idleScript).start()
	if err := j.steps.signal(proto.SignalReq{Signal: int(syscall.SIGTERM), Target: proto.ToRanks}); !errs.Has(err, errs.NotFound) {
		t.Error(err)
	}
}

// Without Slurm's variables there are no steps, so the commands of a script get the warning.
func TestWarningWithoutSteps(t *testing.T) {
	q := newQueuedTask(t, `sh -c 'trap "echo warned >heard; exit" USR2; : >up; while :; do sleep 0.02; done'; true`)
	q.sub.Request.Time, q.launch.Batch = int64(time.Hour), &proto.Batch{Signal: int(syscall.SIGUSR2), Before: int64(time.Minute)}
	j := q.start()
	j.mu.Lock()
	j.limit.deadline = clock.Now().Add(time.Minute)
	j.limit.setAlarms()
	j.mu.Unlock()
	if r := q.end(); r.ExitCode() != 0 || q.file("heard") != "warned\n" {
		t.Errorf("%+v, heard %q", r, q.file("heard"))
	}
}

// The step outlives a daemon. Its task's child leaves the process group, and its parent.
func TestKilledSrunTakesItsProcessesAlong(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q := newGang(t, `mkfifo held; srun -n1 ./task '(setsid sleep 1000 >held &); trap ": >heard" USR1' &
		exec 3<held; `+untilGo+`; kill -9 $!; cat <&3`)
	q.follow(queuestate.Run)
	q.await("up.0")
	q.stop()
	q.up()
	q.newFollower()
	testenv.Await(t, "the job is thawed", func() bool { return !q.only().lease.lapsed() })
	q.signal(syscall.SIGUSR1, proto.ToSteps, 0)
	q.await("heard")
	q.create("go")
	q.wantSteps(q.end(), "0 task [n2] cancelled 0:9")
}

// attach starts an interactive job, and returns the front end of a script as its session.
func attach(t *testing.T, script string) (*queuedTask, *exec.Cmd) {
	q := newGang(t, "exec sleep 1000")
	q.launch.Batch.Interactive, q.sub.Request.Each.Memory = true, 200<<20
	q.follow(queuestate.Run)
	c := q.cmd("run", "--on", "n2", "--env", jobapi.AllocationVariable+"=41", "sh", "-c", script)
	c.Dir = q.dir
	return q, c
}

func TestInteractiveJobEndsWithItsSession(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q, c := attach(t, `echo $SLURM_JOB_ID $UNUM_ALLOCATION; srun -N2 -l cat | sort; exit 3`)
	if got := q.finish(c, strings.NewReader("x\n")); got != (result{3, "41\n0: x\n1: x\n", ""}) {
		t.Errorf("%+v", got)
	}
	r := q.end()
	q.wantSteps(r, "0 cat [n2 n1] completed 0:0")
	if _, session, _ := q.mgrs[2].find(r.Local.Session); r.State != jobstate.Exited || r.Code != 3 || r.CPU < session.CPU {
		t.Errorf("%+v", r)
	}
}

func TestSignalReachesTheSession(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	q, front := attach(t, `trap ": >heard" USR1; trap "exit 4" USR2; `+idleScript)
	if err := front.Start(); err != nil {
		t.Fatal(err)
	}
	q.await("up")
	if _, err := q.links.RPC.Call(q.ctx(), 2, proto.MethodKill, proto.KillReq{Job: q.Job, Signal: int(syscall.SIGUSR1)}, nil, nil); err != nil {
		t.Fatal(err)
	}
	q.await("heard")
	q.signal(syscall.SIGUSR2, proto.ToScript, 0)
	if front.Wait(); q.end().Code != 4 || front.ProcessState.ExitCode() != 4 {
		t.Errorf("%+v; its caller: %v", q.end(), front.ProcessState)
	}
}

func TestInteractiveJobEnds(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	for _, c := range []struct {
		name, text string
		end        func(*queuedTask, *exec.Cmd)
		code       int
	}{
		{"the caller is killed", "caller disconnected", func(_ *queuedTask, c *exec.Cmd) { c.Process.Kill() }, 137},
		{"the terminal is closed", "terminal was closed", func(_ *queuedTask, c *exec.Cmd) { c.Process.Signal(syscall.SIGHUP) }, 129},
		{"it is cancelled", "the test says so", func(q *queuedTask, _ *exec.Cmd) { q.follow(queuestate.Stop) }, 143},
		{"it is given up", "the queue has ended the job", func(q *queuedTask, _ *exec.Cmd) { q.show() }, 125},
	} {
		t.Run(c.name, func(t *testing.T) {
			q, front := attach(t, `trap "" HUP; `+idleScript)
			if err := front.Start(); err != nil {
				t.Fatal(err)
			}
			q.await("up")
			second := q.run(nil, slices.Concat(front.Args[1:6], []string{"true"})...)
			if limits := q.mgrs[2].parent(q.Job).session.worker().record().Local.Limits; second.code != 125 || !strings.Contains(second.err, "already has a command") || limits.Memory != 200<<20 {
				t.Errorf("a second session: %+v; the limits of the first: %+v", second, limits)
			}
			c.end(q, front)
			front.Wait()
			if r := q.end(); r.ExitCode() != c.code || !strings.Contains(r.Text, c.text) || front.ProcessState.Success() || len(q.mgrs[2].unfinished(false)) != 0 {
				t.Errorf("%+v; its caller: %v", r, front.ProcessState)
			}
		})
	}
}
