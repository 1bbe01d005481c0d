package state

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

// queued is a replica with the queue's rules and a clock. Its storage nodes are n1 and n3.
type queued struct {
	*replica
	now int64
}

func newQueued(t testing.TB) *queued {
	q := &queued{people(t), 1000 * qs.Hour}
	t.Cleanup(q.close)
	q.must(supports(1, qs.Rules))
	q.must(supports(3, qs.Rules))
	return q
}

// sure returns the result of a query that cannot fail.
func sure[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (q *queued) command(c qs.Command) Command {
	out := QueueCommand(c)
	out.Who, out.Now = principal.Of(1), q.now
	return out
}

// submission returns the command that submits an array of ana's, or a single job for 0 tasks.
func (q *queued) submission(tasks uint32, edit ...func(*qs.Submit)) Command {
	c := &qs.Submit{Launch: []byte("launch"), Submission: qs.Submission{
		UID: 1000, Name: "job", Argv: [][]byte{[]byte("true")}, Cwd: []byte("/"), Request: qs.Request{Each: qs.Amount{CPUs: qs.CPU}, Nodes: 1},
	}}
	if tasks > 0 {
		c.Submission.Array = qs.Ranges{{First: 1, Last: tasks, Step: 1}}
	}
	for _, f := range edit {
		f(c)
	}
	return q.command(qs.Command{Submit: c})
}

func (q *queued) submit(tasks uint32, edit ...func(*qs.Submit)) ids.Job {
	q.t.Helper()
	return q.must(q.submission(tasks, edit...)).FirstJob
}

func (q *queued) change(op qs.Op, job ids.Job, indexes ...qs.Range) Command {
	return q.command(qs.Command{Change: &qs.Change{Op: op, Job: job, Indexes: indexes, By: 1000}})
}

func (q *queued) decide(d qs.Decision) {
	q.t.Helper()
	d.Epoch = q.info().Queue.Epoch
	q.must(q.command(qs.Command{Decision: &d}))
}

func (q *queued) start(node ids.Node, jobs ...ids.Job) {
	q.t.Helper()
	var d qs.Decision
	for _, id := range jobs {
		d.Starts = append(d.Starts, qs.Start{Job: id, Nodes: []ids.Node{node}, Each: qs.Amount{CPUs: qs.CPU}})
	}
	q.decide(d)
}

// tell reports a job from its node, and returns the class of the refusal.
func (q *queued) tell(j jobstate.Job) errs.Class {
	c := Report(j)
	c.Who, c.Now = principal.Of(max(j.Node, 1)), q.now
	return errs.Class(q.do(c).Jobs[0].Err)
}

// end reports the end of a placed task, and returns the report.
func (q *queued) end(id ids.Job, state jobstate.State, peak int64) jobstate.Job {
	q.t.Helper()
	j := sure(q.view().Job(id))
	j.State, j.Peak = state, peak
	if class := q.tell(j); class != 0 {
		q.t.Fatalf("the end of job %d is refused: %v", id, class)
	}
	return j
}

// run takes a pending task to its successful end.
func (q *queued) run(id ids.Job) {
	q.t.Helper()
	q.start(1, id)
	q.end(id, jobstate.Exited, 0)
}

func (q *queued) wantTasks(want ...ids.Job) {
	q.t.Helper()
	var got []ids.Job
	for _, a := range sure(q.view().Tasks()) {
		got = append(got, a.Job)
	}
	if !slices.Equal(got, want) {
		q.t.Fatalf("the active tasks are %v, want %v", got, want)
	}
}

// overwrite sets a value behind the machine's back, to reach a limit without the work.
func (q *queued) overwrite(v any, tag byte, nums ...uint64) {
	s := newStore(q.db, q.db, space)
	s.Put(s.Key(tag, nums...), wire.MustMarshal(v))
}

func TestQueueNeedsItsRules(t *testing.T) {
	q := &queued{people(t), 1}
	defer q.close()
	q.must(supports(1, qs.Rules))
	c := q.submission(0)
	q.refuse(c, errs.NotSupported, "rule version")
	c.Rules = 0
	q.refuse(c, errs.Invalid, "0 things")

	ended := jobstate.Job{ID: 5, Home: 1, Node: 1, State: jobstate.Killed, CPU: 7e6, Peak: 1, Cause: jobstate.OverTime}
	q.tell(ended)
	if j := sure(q.view().Job(5)); j.Peak != 0 || j.Cause != 0 || len(sure(q.view().Usage(0, qs.Hour))) != 0 || sure(q.view().Info()).Rules >= qs.Rules {
		t.Fatalf("rule version 0 recorded %+v, or its usage", j)
	}

	q.must(supports(3, qs.Rules))
	q.refuse(c, errs.Invalid, "0 things")
	ended.ID = 6
	q.tell(ended)
	q.tell(ended)
	usage := sure(q.view().Usage(0, qs.Hour))
	if j := sure(q.view().Job(6)); j.Peak != 1 || !slices.Equal(usage, []qs.Usage{{Jobs: 1, CPU: 7}}) || sure(q.view().Info()).Rules < qs.Rules {
		t.Fatalf("rule version 1 recorded %+v and %+v", j, usage)
	}
}

func TestQueuePermissions(t *testing.T) {
	q := newQueued(t)
	for name, who := range everybody {
		c := q.submission(0)
		c.Who = who
		if res := q.do(c); res.Denied() == slices.Contains(stores, name) {
			t.Errorf("submission by %s: %+v", name, res)
		}
	}
	id := q.submit(0)
	c := q.change(qs.OpCancel, id)
	c.Queue.Change.By = 2000
	q.refuse(c, errs.Permission, "another user")
	c.Queue.Change.By = 0
	q.must(c)
	if e := sure(q.view().NewestAudit(0, 1))[0]; e.What != "cancel job" || e.On != jobKey(id) || e.Err != 0 {
		t.Errorf("the audit log has %+v", e)
	}
	if r := sure(q.view().Rights(everybody["ana of client"])); r.MaySee(Event{Kind: KindQueue}) {
		t.Error("a client sees the queue's events")
	}
}

func TestSubmit(t *testing.T) {
	q := newQueued(t)
	token := func(c *qs.Submit) { c.Submission.Token[0], c.Submission.Completed = 1, 9 }
	array, single := q.submit(3, token), q.submit(0)
	if single != array+4 || q.submit(3, token) != array || q.must(Command{GrantJobs: 1}).FirstJob != single+1 {
		t.Fatalf("IDs %d and %d", array, single)
	}
	if q.submit(0, token, func(c *qs.Submit) { c.Submission.UID = 5 }) == array {
		t.Fatal("users share tokens")
	}
	for id, want := range map[ids.Job]ids.Job{array - 1: 0, array: array, array + 3: array, single: single, single + 1: 0} {
		if s, err := q.view().Submission(id); s.ID != want || s.Completed != 0 || errs.Has(err, errs.NotFound) != (want == 0) {
			t.Errorf("job %d: %+v, %v", id, s, err)
		}
	}
	q.must(q.change(qs.OpCancel, array))
	if _, err := q.view().Launch(array); !errs.Has(err, errs.NotFound) || string(sure(q.view().Launch(single))) != "launch" || q.submit(3, token) != array {
		t.Fatalf("after the end of the array: %v", err)
	}

	q.refuse(q.submission(0, func(c *qs.Submit) { c.Launch = make([]byte, MaxAgain+1) }), errs.TooLarge, "environment")
	q.refuse(q.submission(qs.MaxArray+1), errs.TooLarge, "the array has")
	q.refuse(q.submission(0, func(c *qs.Submit) { c.Submission.Request.After = []qs.Dependency{{Job: 9999}} }), errs.NotFound, "job 9999")
	promised := q.submission(0, func(c *qs.Submit) {
		c.Submission.Request.Time, c.Submission.Request.Deadline, c.Submission.Promise = 1, 1, &qs.Promise{}
	})
	q.must(promised)
	q.refuse(promised, errs.Stale, "epoch")
	q.refuse(q.command(qs.Command{Decision: &qs.Decision{}}), errs.Stale, "epoch")

	for _, full := range []Footprint{{Count: qs.MaxPerUser}, {Count: 1, Bytes: MaxUserQueueBytes}} {
		q.overwrite(full, tagUserOpen, 1000)
		q.refuse(q.submission(0), errs.NoSpace, "limit for one user")
	}
	other := q.submission(0, func(c *qs.Submit) { c.Submission.UID = 5 })
	q.must(other)
	for _, full := range []Footprint{{Count: qs.MaxSubmissions}, {Bytes: MaxQueueBytes}} {
		c := q.info().Counters
		c.Queue.Open = full
		q.overwrite(c, tagCounters)
		q.refuse(other, errs.NoSpace, "the queue is full")
	}
}

func TestAdministratorsHold(t *testing.T) {
	q := newQueued(t)
	id := q.submit(4)
	byAdmin := func(op qs.Op) Command { return q.command(qs.Command{Change: &qs.Change{Op: op, Job: id}}) }
	q.must(q.change(qs.OpHold, id))
	q.must(byAdmin(qs.OpHold))
	q.must(q.change(qs.OpHold, id))
	q.refuse(q.change(qs.OpRelease, id), errs.Permission, "only an administrator")
	q.must(byAdmin(qs.OpRelease))
	q.must(q.change(qs.OpHold, id))
	q.must(q.change(qs.OpRelease, id))
	q.start(1, id+1)
	q.wantTasks(id + 1)
}

func TestStartsThatNoLongerApply(t *testing.T) {
	q := newQueued(t)
	id := q.submit(4, func(c *qs.Submit) { c.Submission.Limit = 2 })
	for _, node := range []ids.Node{2, 4, 5, 99} { // a client, a removed node, a witness, nobody
		q.start(node, id+1)
	}
	q.must(q.change(qs.OpHold, id))
	q.start(1, id+1)
	q.wantTasks()
	q.must(q.change(qs.OpRelease, id))
	q.must(q.change(qs.OpCancel, id+1))
	q.start(3, 1, id, id+1, id+2, id+2, id+3, id+4, id+5)
	q.wantTasks(id+2, id+3)

	q.end(id+2, jobstate.Lost, 0)
	if waiting := sure(q.view().Waiting()); len(waiting) != 0 {
		t.Fatalf("the restarter sees %+v", waiting)
	}
	q.start(1, id+2, id+3, id+4)
	if all := sure(q.view().Tasks()); len(all) != 2 || all[0].Record.Node != 1 || all[1].Record.Node != 3 {
		t.Fatalf("%+v", all)
	}

	q.decide(qs.Decision{
		Orders:   []qs.Order{{Job: id + 2, Lost: true}},
		Failures: []qs.Failure{{Job: id + 2, Why: strings.Repeat("x", 999)}, {Job: id + 3}, {Job: id, Why: "never"}},
	})
	q.wantTasks(id + 3)
	if s, r := sure(q.view().Submission(id)), sure(q.view().Record(id+2)); s.Dropped.Count() != 2 || s.Text != "never" || r.Outcome != qs.Failed || len(r.Text) != MaxText {
		t.Fatalf("%+v, %+v", s, r)
	}
}

func TestChange(t *testing.T) {
	q := newQueued(t)
	id := q.submit(100_000)
	q.start(1, id+1, id+2, id+3)
	q.refuse(q.change(qs.OpCancel, 1), errs.NotFound, "not in the queue")
	q.refuse(q.change(qs.OpHold, id+1), errs.Invalid, "whole array")
	q.refuse(q.change(qs.OpRequeue, id+4), errs.Invalid, "not running")
	q.refuse(q.change(qs.OpUnsavable, id+4), errs.Stale, "does not run")
	q.refuse(q.change(qs.OpCancel, id+1, qs.Range{Step: 1}), errs.Invalid, "not an array")
	q.refuse(q.change(qs.OpCancel, id, qs.Range{Step: 1}), errs.NotFound, "no task")
	q.refuse(q.change(qs.OpCancel, id, qs.Range{First: 2, Last: 100_000, Step: 2}), errs.TooLarge, "ranges")

	q.decide(qs.Decision{Orders: []qs.Order{{Job: id + 2, Want: qs.Evict}}})
	q.must(q.change(qs.OpUnsavable, id+2))
	q.must(q.change(qs.OpRequeue, id+1))
	q.must(q.change(qs.OpCancel, id, qs.Range{First: 3, Last: 7, Step: 2}))
	q.refuse(q.change(qs.OpCancel, id+5), errs.NotFound, "already ended")
	if all := sure(q.view().Tasks()); all[0].Want != qs.Requeue || all[1].Want != qs.Run || !all[1].Unsavable || all[2].Want != qs.Stop {
		t.Fatalf("%+v", all)
	}

	q.end(id+1, jobstate.Exited, 0)
	q.must(q.change(qs.OpCancel, id))
	q.wantTasks(id+2, id+3)
	q.end(id+2, jobstate.Exited, 0)
	q.end(id+3, jobstate.Lost, 0)
	if s := sure(q.view().Submission(id)); s.End != q.now || s.Completed != 0 || s.FirstBad != id+1 || len(s.Dropped) != 1 {
		t.Fatalf("%+v", s)
	}
	q.refuse(q.change(qs.OpRelease, id), errs.NotFound, "already ended")
}

func TestOrderToMove(t *testing.T) {
	q := newQueued(t)
	id := q.submit(0)
	q.start(1, id)
	expect := func(want qs.Want, node ids.Node) qs.Active {
		t.Helper()
		a := sure(q.view().Task(id))
		if a.Want != want || (a.Move != nil) != (want == qs.Move) || !slices.Equal(a.Nodes, []ids.Node{node}) {
			t.Fatalf("got %+v, want order %d on %v", a.Task, want, node)
		}
		return a
	}
	move := func(to ids.Node) {
		q.decide(qs.Decision{Orders: []qs.Order{{Job: id, Want: qs.Move, Move: &qs.Transfer{To: to}}}})
	}
	move(3)
	j := expect(qs.Run, 1).Record // it has not started yet
	j.State = jobstate.Running
	q.tell(j)
	for _, node := range []ids.Node{1, 2, 4, 5, 99} { // its own node, a client, a removed node, a witness, nobody
		move(node)
		expect(qs.Run, 1)
	}

	q.decide(qs.Decision{Orders: []qs.Order{{Job: id, Want: qs.Suspend}}})
	move(3)
	refusal := q.change(qs.OpUnmovable, id)
	refusal.Who = principal.Of(3)
	q.refuse(refusal, errs.Stale, "does not run")
	expect(qs.Move, 1)
	q.must(q.change(qs.OpUnmovable, id))
	if a := expect(qs.Suspend, 1); a.Stuck != q.now {
		t.Fatalf("the failure is dated %d", a.Stuck)
	}

	move(3)
	j.Offer = &jobstate.Offer{To: 3, Move: 7}
	q.tell(j)
	j.Offer, j.Node, j.Move, j.Incarnation = nil, 3, 7, j.Incarnation+1
	q.tell(j)
	expect(qs.Run, 3)
	q.replay()
}

func TestHoldGivesUpAPromisedNode(t *testing.T) {
	q := newQueued(t)
	id := q.submit(0, func(c *qs.Submit) {
		c.Submission.Request.Time, c.Submission.Request.Deadline, c.Submission.Promise = 1, 1, &qs.Promise{Nodes: []ids.Node{1}}
	})
	q.must(q.change(qs.OpHold, id))
	q.must(q.change(qs.OpRelease, id))
	if p := sure(q.view().Submission(id)).Promise; p == nil || len(p.Nodes) > 0 {
		t.Fatalf("the promise is %+v", p)
	}
}

func TestLateReportsDoNotReviveATask(t *testing.T) {
	q := newQueued(t)
	id := q.submit(2)
	q.start(1, id+1)
	late := q.end(id+1, jobstate.Exited, 0)
	late.Spec.Again = []byte("launch")
	for range 2 { // with and without its job record
		was := q.content()
		for _, late.State = range []jobstate.State{jobstate.Running, jobstate.Lost, jobstate.Exited, jobstate.Killed, jobstate.Waiting} {
			for _, late.ID = range []ids.Job{id, id + 1, id + 2} {
				if class := q.tell(late); class != errs.Stale || q.content() != was {
					t.Fatalf("%+v: %v", late, class)
				}
			}
		}
		q.do(Command{Who: principal.Of(1), DropJob: id + 1})
	}
	if _, err := q.view().Job(id + 1); err == nil {
		t.Fatal("the job record was never dropped")
	}

	q.must(q.change(qs.OpCancel, id))
	q.now += 2 * qs.Retention
	q.decide(qs.Decision{})
	late.State, late.Local.Queued = jobstate.Running, true
	if q.wantHistory(0); q.tell(late) == 0 {
		t.Fatal("a task runs again after its submission was forgotten")
	}
}

func TestCapacity(t *testing.T) {
	q := newQueued(t)
	c := q.command(qs.Command{Capacity: &qs.Capacity{Node: 3, Amount: qs.Amount{CPUs: qs.CPU}}})
	q.refuse(c, errs.Permission, "capacity of n3")
	c.Who = principal.Of(3)
	was := q.info().Revision
	if first, second := q.must(c).Revision, q.must(c).Revision; first != was+1 || second != first || len(sure(q.view().Capacities())) != 1 {
		t.Fatal("the capacity was not stored exactly once")
	}
	q.must(Command{UpdateMember: &UpdateMember{Node: 3, State: Removed}})
	if left := sure(q.view().Capacities()); len(left) != 0 {
		t.Fatalf("%+v", left)
	}
}

func TestDemandsAreLearned(t *testing.T) {
	q := newQueued(t)
	program := func(c *qs.Submit) { c.Submission.Program = 9 }
	learned := func(id ids.Job) qs.Learned { return sure(q.view().Submission(id)).Learned }
	id := q.submit(learnedRuns+1, program)
	for i := range int64(learnedRuns + 1) {
		q.start(1, id+1+ids.Job(i))
		q.now += 50 - i
		q.end(id+1+ids.Job(i), jobstate.Exited, 100-i)
	}
	array, next, other := learned(id), learned(q.submit(0, program)), learned(q.submit(0))
	if array != (qs.Learned{Memory: 100, Time: 50}) || next != (qs.Learned{Memory: 99, Time: 49}) || other != (qs.Learned{}) {
		t.Fatalf("the array learned %v, the next job %v, another program %v", array, next, other)
	}
}

func (q *queued) wantHistory(since int64, want ...ids.Job) {
	q.t.Helper()
	var got []ids.Job
	err := q.view().FinishedSubmissions(since, func(s qs.Submission) bool { got = append(got, s.ID); return true })
	if err != nil || !slices.Equal(got, want) {
		q.t.Fatalf("the history has %v, %v; want %v", got, err, want)
	}
}

func TestHistoryExpires(t *testing.T) {
	q := newQueued(t)
	first := q.submit(0, func(c *qs.Submit) { c.Submission.Program, c.Submission.Token[0] = 9, 1 })
	array := q.submit(pointDeletes + 1)
	dependent := q.submit(0, func(c *qs.Submit) { c.Submission.Request.After = []qs.Dependency{{Job: first}, {Job: first}, {Job: 1}} })
	q.start(1, first)
	q.now += 2 * qs.Hour
	q.end(first, jobstate.Exited, 0)
	if got := sure(q.view().Usage(q.now-1, q.now+1)); !slices.Equal(got, []qs.Usage{{Hour: q.now - qs.Hour, UID: 1000, CPU: 3_600_000}, {Hour: q.now, UID: 1000, Jobs: 1}}) {
		t.Fatalf("%+v", got)
	}
	q.now -= qs.Hour // the clock goes back
	q.run(array + pointDeletes + 1)
	q.must(q.change(qs.OpCancel, array))
	q.wantHistory(q.now, first, array)
	q.wantHistory(q.now+1, first)

	q.now += qs.Retention + 2*qs.Hour
	q.decide(qs.Decision{})
	q.wantHistory(0)
	if s := sure(q.view().Submission(first)); !s.Succeeded() {
		t.Fatalf("a dependency reads as %+v", s)
	}
	q.must(q.change(qs.OpCancel, dependent))
	q.now += 2 * qs.Retention
	q.decide(qs.Decision{})
	if left := dump(t, q.db, "abcdefghijklmnopqrstuvwxyz"); left != "" || q.info().Queue.History != (Footprint{}) || q.info().Queue.Open != (Footprint{}) {
		t.Fatalf("left over: %+v\n%s", q.info().Queue, left)
	}
	q.replay()
}

func TestDependencyOutlivesItsJobRecord(t *testing.T) {
	q := newQueued(t)
	first := q.must(Command{GrantJobs: MaxFinished + 2}).FirstJob
	exit := func(id ids.Job, code int) {
		q.tell(jobstate.Job{ID: id, Home: 1, Node: 1, State: jobstate.Exited, Code: code})
	}
	exit(first, 0)
	exit(first+1, 3)
	dependent := q.submit(0, func(c *qs.Submit) { c.Submission.Request.After = []qs.Dependency{{Job: first}, {Job: first + 1}} })
	q.must(Command{Who: principal.Of(1), DropJob: first + 1})
	for i := range ids.Job(MaxFinished) {
		exit(first+2+i, 0)
	}
	for id, want := range map[ids.Job]qs.Outcome{first: qs.Completed, first + 1: qs.Failed} {
		_, kept := q.view().Job(id)
		if r, err := q.view().Record(id); kept == nil || r.Outcome != want {
			t.Errorf("job %d: %+v, %v; job record: %v", id, r, err, kept)
		}
	}
	q.must(q.change(qs.OpCancel, dependent))
	if _, err := q.view().Record(first); !errs.Has(err, errs.NotFound) {
		t.Errorf("without dependents: %v", err)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	for _, others := range []Footprint{{Count: MaxEnded - 1}, {Bytes: MaxEndedBytes - 1}} {
		q := newQueued(t)
		open, older, newer := q.submit(2), q.submit(0), q.submit(0)
		q.run(open + 1)
		q.run(older)
		c := q.info().Counters
		c.Queue.History.add(others.Count, others.Bytes)
		q.overwrite(c, tagCounters)
		q.run(newer)
		q.wantHistory(0, newer)
		if _, err := q.view().Record(older); !errs.Has(err, errs.NotFound) || sure(q.view().Record(open+1)).Outcome != qs.Completed {
			t.Fatal(err)
		}
	}
}

// queueStory leaves an entry under each of the queue's tags.
func queueStory(t testing.TB) *queued {
	q := newQueued(t)
	q.must(q.command(qs.Command{Capacity: &qs.Capacity{Amount: qs.Amount{CPUs: 8 * qs.CPU, Memory: 1 << 30, Resources: []qs.Resource{{Name: qs.GPU, Count: 2}}}, Processor: "amd64"}}))
	first := q.submit(0, func(c *qs.Submit) { c.Submission.Program, c.Submission.Token[0] = 9, 1 })
	array := q.submit(9, func(c *qs.Submit) { c.Submission.Request.After = []qs.Dependency{{Job: first, When: qs.AfterAny}} })
	q.start(3, first, array+1, array+2, array+3)
	q.now += qs.Hour + 5e9
	q.end(first, jobstate.Exited, 4096)
	q.end(array+1, jobstate.Lost, 0)
	q.decide(qs.Decision{Orders: []qs.Order{{Job: array + 2, Want: qs.Suspend, Why: "room"}}, Failures: []qs.Failure{{Job: array + 1, Why: "never"}}})
	q.must(q.change(qs.OpCancel, array, qs.Range{First: 3, Last: 7, Step: 2}))
	q.must(q.change(qs.OpHold, array))
	return q
}

func TestQueueLayoutIsGolden(t *testing.T) {
	q := queueStory(t)
	got := dump(t, q.db, "abdhiklmnopqrtuvwx") // without what the queue does not touch
	for _, cmd := range q.log {
		if sure(DecodeCommand(cmd)).Queue != nil {
			got += "command " + hex.EncodeToString(cmd) + "\n"
		}
	}
	wantGolden(t, "testdata/queue.golden", got)
	q.replay()
}
