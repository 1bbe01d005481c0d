package agent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// queuedTask plays the queue for one task on n2.
type queuedTask struct {
	*rig
	queuestate.Active // as it was placed
	dir               string
	sub               queuestate.Submission
	launch            proto.Launch
	follower          *TaskFollower

	mu        sync.Mutex
	unsavable string
}

// newQueuedTask places a shell command as job 41. It starts with the first call of follow.
func newQueuedTask(t *testing.T, script string) *queuedTask { return queueOn(newRig(t), script) }

func queueOn(r *rig, script string) *queuedTask {
	t := r.t
	q := &queuedTask{rig: r, dir: t.TempDir(), sub: queuestate.Submission{ID: 41}}
	q.launch = proto.Launch{Detach: true, Restart: &jobstate.Demand{}, Batch: &proto.Batch{}, Program: jobapi.Program{
		Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte(script)}, Env: [][]byte{[]byte("PATH=/bin:/usr/bin")}, Cwd: []byte(q.dir)}}
	q.Task = queuestate.Task{Job: 41, Submission: 41, Nodes: []ids.Node{2}, Each: queuestate.Amount{CPUs: queuestate.CPU}, Starts: 1}
	q.Record = jobstate.Job{ID: 41, Incarnation: 1, Home: 1, Node: 2, State: jobstate.Waiting, Spec: jobstate.Spec{Detached: true, Restart: true}}
	q.reg.Put(q.Record)
	q.newFollower()
	return q
}

func (q *queuedTask) newFollower() {
	q.follower = q.mgrs[2].NewTaskFollower(TaskSource{
		Submission: func(ids.Job) (queuestate.Submission, error) { return q.sub, nil },
		Launch:     func(ids.Job) ([]byte, error) { return wire.Marshal(q.launch) },
		Host:       func(n ids.Node) string { return "host-" + n.String() },
		HasGPUs:    func() bool { return false },
		Refuse: func(_ context.Context, _ queuestate.Op, _ ids.Job, why string) error {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.unsavable = why
			return nil
		},
	})
}

func (q *queuedTask) recorded() jobstate.Job {
	r, _ := q.reg.Get(context.Background(), q.Job)
	return r
}

// follow shows the node the task with its current record and the given order.
func (q *queuedTask) follow(want queuestate.Want) {
	a := queuestate.Active{Task: q.Task, Record: q.recorded()}
	a.Want, a.Why = want, "the test says so"
	q.show(a)
}

func (q *queuedTask) show(tasks ...queuestate.Active) {
	q.follower.Follow(context.Background(), tasks)
	q.follower.Wait()
}

func (q *queuedTask) file(name string) string {
	b, _ := os.ReadFile(filepath.Join(q.dir, name))
	return string(b)
}

// start starts the task, and waits until its script has created the file "up".
func (q *queuedTask) start() *job {
	q.t.Helper()
	q.follow(queuestate.Run)
	until(q.t, "it is up", func() bool { return exists(filepath.Join(q.dir, "up")) })
	j := q.only()
	until(q.t, "its node knows that", movable{j}.Started)
	return j
}

// end waits until the node has released the task, and returns its last record there.
func (q *queuedTask) end() (r jobstate.Job) {
	q.t.Helper()
	for began, known := time.Now(), false; !known || r.ID == 0; time.Sleep(5 * time.Millisecond) {
		if _, r, known = q.mgrs[2].find(q.Job); time.Since(began) > time.Minute {
			q.t.Fatal("the task does not end")
		}
	}
	return r
}

func (q *queuedTask) suspend(j *job) {
	q.t.Helper()
	q.follow(queuestate.Suspend)
	until(q.t, "it is suspended", func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.orders.done == queuestate.Suspend
	})
}

const idleScript = ": >up; while :; do sleep 0.02; done"

func TestTaskRunsOnce(t *testing.T) {
	q := newQueuedTask(t, `echo $UNUM_JOB $UNUM_TASK $UNUM_NODES $SLURM_ARRAY_JOB_ID; echo err >&2; exit 3`)
	q.sub = queuestate.Submission{ID: 39, Array: queuestate.Ranges{{First: 5, Last: 9, Step: 2}}}
	q.launch.Batch = &proto.Batch{Output: [2][]byte{[]byte("logs/%A_%2a")}, Append: true, Slurm: true}
	q.follow(queuestate.Run)
	if r := q.end(); r.State != jobstate.Exited || r.Code != 3 || string(r.Spec.Argv[0]) != "sh" || !r.Local.Queued || r.Local.Limits.MilliCPUs != 1000 {
		t.Errorf("%+v", r)
	}
	// The end is not recorded yet, so the cluster state would accept another start; and the replica is further behind.
	stale := func(when string) {
		q.reg.mu.Lock()
		q.reg.jobs[q.Job] = q.Record
		q.reg.mu.Unlock()
		if q.show(q.Active); q.mgrs[2].jobCount() != 0 || q.file("logs/39_07") != "41 7 host-n2 39\nerr\n" {
			t.Errorf("%s: %d jobs, output %q", when, q.mgrs[2].jobCount(), q.file("logs/39_07"))
		}
	}
	stale("at once")
	q.mgrs[2].mu.Lock()
	clear(q.mgrs[2].ended)
	q.mgrs[2].mu.Unlock()
	stale("when the manager has forgotten it")
	q.stop()
	q.up()
	q.newFollower()
	stale("after a restart of the daemon")
}

// A daemon that dies while a job moves to its node leaves a record of an incarnation that has never begun. The job's next
// run gets the same number.
func TestTaskStartsWhereItFailedToArrive(t *testing.T) {
	q := newQueuedTask(t, "exit 3")
	q.mgrs[2].remember(jobstate.Job{ID: q.Job, Incarnation: 2, Moves: 1, Move: 0x71, Node: 2, State: jobstate.Lost, Spec: q.Record.Spec})
	q.Record.Incarnation = 2
	q.reg.mu.Lock()
	q.reg.jobs[q.Job] = q.Record
	q.reg.mu.Unlock()
	q.show(q.Active)
	if r := q.end(); r.State != jobstate.Exited || r.Code != 3 {
		t.Errorf("%+v", r)
	}
}

func TestTaskCannotStart(t *testing.T) {
	output := func(q *queuedTask, name string) { q.launch.Batch.Output[0] = []byte(name) }
	for want, c := range map[string]struct {
		change func(*queuedTask)
		cause  jobstate.Cause
	}{
		"cannot enter the working directory /no/such": {func(q *queuedTask) { q.launch.Program.Cwd = []byte("/no/such") }, jobstate.Declined},
		"nosuch: command not found on node n2":        {func(*queuedTask) {}, jobstate.Declined},
		"node n2: sh: nosuch: command not found":      {func(q *queuedTask) { output(q, "out") }, jobstate.Declined},
		"cannot open /dev/null/out": {func(q *queuedTask) {
			q.launch.Program.Argv = [][]byte{[]byte("true")}
			output(q, "/dev/null/out")
		}, 0},
	} {
		t.Run(want, func(t *testing.T) {
			q := newQueuedTask(t, "nosuch")
			c.change(q)
			q.follow(queuestate.Run)
			if r := q.end(); r.Cause != c.cause || (r.State == jobstate.Lost) != (c.cause == jobstate.Declined) || r.ExitCode() == 0 || !strings.Contains(r.Text, want) {
				t.Errorf("%+v", r)
			}
			if r := q.recorded(); !strings.Contains(r.Past+r.Text, want) {
				t.Errorf("the cluster state has %+v", r)
			}
		})
	}
}

func TestTaskEndsBeforeItsStart(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	q.mgrs[2].cfg.Drained = func() bool { return true }
	q.follow(queuestate.Run)
	r := q.recorded()
	if r.State != jobstate.Waiting || r.Incarnation != 2 || !strings.Contains(r.Past, "drained") {
		t.Fatalf("on a drained node: %+v", r)
	}
	r.Node = 2
	q.reg.Put(r)
	if q.follow(queuestate.Stop); q.recorded().State != jobstate.Killed || q.mgrs[2].jobCount() != 0 {
		t.Errorf("cancelled: %+v", q.recorded())
	}
}

func TestTaskStop(t *testing.T) {
	// The child has a process group of its own, and the script hides that it was told to end.
	q := newQueuedTask(t, `trap 'wait; exit 0' TERM; setsid sh -c 'trap "echo heard >child; exit" TERM; `+idleScript+`' & wait`)
	q.suspend(q.start())
	q.follow(queuestate.Stop)
	if r := q.end(); r.State != jobstate.Killed || r.ExitCode() != 143 || r.Text != "the test says so" || q.file("child") != "heard\n" {
		t.Errorf("%+v, child: %q", r, q.file("child"))
	}
}

func TestCommandsOutliveTheirScriptInTheGracePeriod(t *testing.T) {
	// The command saves only when its script has gone, and then a while later.
	q := newQueuedTask(t, `sh -c 'trap "while kill -0 $PPID; do sleep 0.02; done; sleep 0.3; echo saved >state; exit" TERM; `+idleScript+`'; echo end`)
	q.start()
	q.follow(queuestate.Stop)
	if r := q.end(); r.ExitCode() != 143 || q.file("state") != "saved\n" {
		t.Errorf("%+v, state: %q", r, q.file("state"))
	}
}

func TestStalledStartIsALoss(t *testing.T) {
	q := newQueuedTask(t, "true")
	j, err := q.follower.newJob(&q.Active)
	if err != nil {
		t.Fatal(err)
	}
	j.finishUnstarted(j.startFailed(os.ErrDeadlineExceeded))
	if r := q.recorded(); r.State != jobstate.Waiting || r.Incarnation != 2 || !strings.Contains(r.Past, "could not be started") {
		t.Errorf("%+v", r)
	}
}

func TestTaskSuspend(t *testing.T) {
	q := newQueuedTask(t, "trap 'exit 7' USR1; "+idleScript)
	q.sub.Request.Time = int64(time.Hour)
	q.suspend(q.start())
	left := q.only().meta.snapshot().Left
	if err := q.kill(q.Job, int32(unix.SIGUSR1)); err != nil {
		t.Fatal(err)
	}
	// The shim gets a long lease, of which the next daemon knows nothing.
	q.silent.Store(true)
	long := clock.Now().Add(time.Hour)
	until(t, "its lease is renewed", func() bool {
		q.until.Store(int64(long))
		return q.only().lease.until() == long
	})
	q.stop()
	q.until.Store(0)
	q.up()
	q.newFollower()
	j := q.only()
	q.follow(queuestate.Run)
	asked := q.sessions.Load()
	until(t, "it asks twice for a session", func() bool { return q.sessions.Load() > asked+1 })
	if !j.task.(driver.Suspendable).Suspended() || !j.info().Stopped {
		t.Error("it runs without a lease")
	}
	if mt := j.meta.snapshot(); mt.Until != 0 || left == 0 || mt.Left != left {
		t.Errorf("its clock has advanced: %d ns were left, now %+v", left, mt)
	}
	q.silent.Store(false)
	if r := q.end(); r.State != jobstate.Exited || r.Code != 7 {
		t.Errorf("%+v", r)
	}
}

func TestTaskEvict(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	j := q.start()
	movable{j}.Update(func(r *jobstate.Job) { r.Local.Every = int64(time.Hour) }) // the rig has no place for checkpoints
	q.follow(queuestate.Evict)
	until(t, "the queue hears that it cannot be saved", func() bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		return q.unsavable != ""
	})
	if j.killed() != nil {
		t.Fatal("it is killed, although it is not preemptible")
	}
	movable{j}.Update(func(r *jobstate.Job) { r.Local.Every = 0 })
	q.suspend(j)
	q.follow(queuestate.Evict)
	if r := q.end(); r.State != jobstate.Lost || r.Text != "the test says so" {
		t.Errorf("%+v", r)
	}
}

func TestTaskGivenUp(t *testing.T) {
	for name, later := range map[string][]queuestate.Active{
		"ended":     nil,
		"restarted": {{Task: queuestate.Task{Job: 41}, Record: jobstate.Job{ID: 41, Incarnation: 2, Node: 1, State: jobstate.Waiting}}},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueuedTask(t, idleScript)
			q.Nodes = []ids.Node{2, 1}
			j := q.start()
			if _, err := q.home.Migrate(q.ctx(), home.Wish{Job: q.Job, To: 1}); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "gang") {
				t.Errorf("the migration of a gang: %v", err)
			}
			moved := queuestate.Active{Task: q.Task, Record: q.recorded()}
			moved.Record.Incarnation, moved.Record.Moves = 2, 1
			if q.show(moved); j.killed() != nil {
				t.Fatal("a migration counts as a restart")
			}
			q.show(later...)
			q.end()
		})
	}
}

func TestTaskTimeLimit(t *testing.T) {
	q := newQueuedTask(t, "trap 'echo warned >>heard' USR2; trap 'exit 0' TERM; "+idleScript)
	q.sub.Request.Time, q.launch.Batch = int64(time.Hour), &proto.Batch{Signal: int(unix.SIGUSR2), Before: int64(time.Minute), ScriptOnly: true}
	j := q.start()
	leave := func(d time.Duration) {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.limit.deadline = clock.Now().Add(d)
		j.limit.setAlarms()
	}
	leave(time.Minute)
	until(t, "it is warned", func() bool { return q.file("heard") != "" })
	leave(0)
	if r := q.end(); r.State != jobstate.Killed || r.Cause != jobstate.OverTime || r.ExitCode() != codeTimeout || q.file("heard") != "warned\n" {
		t.Errorf("%+v, heard %q", r, q.file("heard"))
	}
}

func TestStarvedTaskFails(t *testing.T) {
	for queued, want := range map[bool]int{true: 137, false: 0} {
		e := &proto.Ending{State: jobstate.Exited}
		if (&job{m: new(Manager), queued: queued}).assemble().memory.blame(e); e.Code != want || !strings.Contains(e.Text, "out of memory") {
			t.Errorf("queued: %v: %+v", queued, e)
		}
	}
}

func TestTaskMemoryLimit(t *testing.T) {
	q := newQueuedTask(t, "head -c 200000000 /dev/zero | tail; exit 0")
	q.sub.Request.Each.Memory = 32 << 20
	q.follow(queuestate.Run)
	if r := q.end(); r.State != jobstate.Killed || r.Cause != jobstate.OverMemory || r.ExitCode() != 137 || !strings.HasSuffix(r.Text, "the 32 MiB it asked for") {
		t.Errorf("%+v", r)
	}
}

func TestOverMemoryText(t *testing.T) {
	j := (&job{l: proto.Launch{Limits: jobstate.Limits{Memory: 4 << 30}}}).assemble()
	for peak, want := range map[int64]string{0: "more than", 4<<30 + 1: "more than", 4<<30 + 100<<20: "4.1 GiB of"} {
		if got := j.memory.exceeded(driver.Exit{Peak: peak}).Text; got != "out of memory: the job used "+want+" the 4 GiB it asked for" {
			t.Errorf("peak %d: %q", peak, got)
		}
	}
}
