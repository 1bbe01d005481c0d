package state

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

// newExtendedQueued is newQueued with queuestate.ExtendedRules, and with the capacity of n1.
func newExtendedQueued(t testing.TB) *queued {
	q := newQueued(t)
	q.must(supports(1, qs.ExtendedRules))
	q.must(supports(3, qs.ExtendedRules))
	q.must(q.command(qs.Command{Capacity: &qs.Capacity{}}))
	return q
}

// endWith runs a task on n1 until it ends in a state with an exit code.
func (q *queued) endWith(id ids.Job, state jobstate.State, code int) {
	q.t.Helper()
	q.start(1, id)
	j := q.end(id, jobstate.Running, 0)
	if j.State, j.Code = state, code; q.tell(j) != 0 {
		q.t.Fatalf("the end of job %d is refused", id)
	}
}

func (q *queued) update(u qs.Update) Command { return q.command(qs.Command{Update: &u}) }

func TestOlderRulesIgnoreTheQueueExtensions(t *testing.T) {
	q := newQueued(t)
	c := q.submission(0, func(c *qs.Submit) {
		c.Submission.Request.Partitions, c.Submission.Request.Retries, c.Submission.Mail = []string{"p"}, 9, qs.Mail{To: "a", On: qs.OnBegin}
	})
	q.refuse(c, errs.NotSupported, "rule version 2")
	c.Rules = qs.Rules
	id := q.must(c).FirstJob
	q.must(q.command(qs.Command{Capacity: &qs.Capacity{}}))
	for range qs.MaxLosses {
		q.endWith(id, jobstate.Lost, 0)
		q.endWith(id, jobstate.Exited, 1)
	}
	s, a := sure(q.view().Submission(id)), sure(q.view().Task(id))
	if s.Held || s.Begun != 0 || s.Request.Partitions != nil || s.Mail != (qs.Mail{}) || a.Losses != 0 || a.FailedOn != nil || sure(q.view().Capacities())[0].Streaks != nil {
		t.Errorf("rule version 1 has stored %+v and %+v", s, a.Task)
	}
	c = q.update(qs.Update{Job: id, Name: new("x")})
	c.Rules = qs.Rules
	q.refuse(c, errs.Invalid, "one part, not 0")
}

func TestJobIsHeldAfterFiveLosses(t *testing.T) {
	q := newExtendedQueued(t)
	id := q.submit(0)
	for range 2 {
		q.start(1, id)
		q.end(id, jobstate.Lost, 0) // it has not run, which does not count
		for range qs.MaxLosses {
			if sure(q.view().Submission(id)).Held {
				t.Fatal("it is held too early")
			}
			q.endWith(id, jobstate.Lost, 0)
		}
		if s := sure(q.view().Submission(id)); !s.Held || !strings.Contains(s.HeldFor, "lost its node in 5 runs") {
			t.Fatalf("%+v", s)
		}
		q.must(q.change(qs.OpRelease, id))
	}
}

func TestQuickFailuresRestANode(t *testing.T) {
	q := newExtendedQueued(t)
	id := q.submit(20, func(c *qs.Submit) { c.Submission.Request.Retries = 1 })
	fail := func() { id++; q.endWith(id, jobstate.Exited, 1) }
	rest := func(want time.Duration) {
		t.Helper()
		var got time.Duration
		if s := sure(q.view().Capacities())[0].Streaks; len(s) > 0 && s[0].Rests(q.now) && s[0].UID == 1000 {
			got = time.Duration(s[0].Until - q.now)
		}
		if got != want {
			t.Fatalf("the node rests for %v, want %v", got, want)
		}
	}
	fail()
	fail()
	rest(0)
	if a := sure(q.view().Task(id)); !slices.Equal(a.FailedOn, []ids.Node{1}) {
		t.Errorf("%+v", a.Task)
	}
	fail()
	fail()
	q.must(q.command(qs.Command{Capacity: &qs.Capacity{Processor: "other"}}))
	rest(15 * time.Second)
	q.now += int64(15 * time.Second)
	fail()
	rest(30 * time.Second)
	q.now += int64(2 * time.Minute)
	fail()
	fail()
	rest(0)
	fail()
	rest(15 * time.Second)
	q.endWith(id+1, jobstate.Exited, 0)
	rest(0)
}

func TestUpdate(t *testing.T) {
	q := newExtendedQueued(t)
	first, other := q.submit(0), q.submit(0)
	id := q.submit(2, func(c *qs.Submit) {
		c.Submission.Request.Time, c.Submission.Request.After = qs.Hour, []qs.Dependency{{Job: first}}
		c.Submission.Tags = []jobstate.Label{{Key: "a", Value: "1"}, {Key: "c", Value: "3"}}
	})
	q.start(1, id+1, other)
	for _, c := range []struct {
		u     qs.Update
		class errs.Class
		words string
	}{
		{qs.Update{Job: id, By: 2000, Name: new("x")}, errs.Permission, "another user"},
		{qs.Update{Job: id, By: 1000, Time: new(2 * qs.Hour)}, errs.Permission, "administrator"},
		{qs.Update{Job: id, By: 1000, Time: new(int64(0))}, errs.Permission, "administrator"},
		{qs.Update{Job: id, By: 1000, Priority: new(int32(1))}, errs.Permission, "administrator"},
		{qs.Update{Job: id, Time: new(int64(-5))}, errs.Invalid, "time limit"},
		{qs.Update{Job: id + 1, Name: new("x")}, errs.Invalid, "whole array"},
		{qs.Update{Job: id, Name: new(strings.Repeat("x", 300))}, errs.TooLarge, "name"},
		{qs.Update{Job: id, After: &qs.Waiting{After: []qs.Dependency{{Job: 1 << 40}}}}, errs.NotFound, "does not exist"},
		{qs.Update{Job: other, Partitions: &qs.Names{}}, errs.Invalid, "already started"},
		{qs.Update{Job: other, Limit: new(uint32(1))}, errs.Invalid, "not an array"},
	} {
		q.refuse(q.update(c.u), c.class, c.words)
	}
	q.must(q.update(qs.Update{Job: id, By: 1000, Name: new("a longer name"), Time: new(qs.Hour / 2), Priority: new(int32(-3)),
		Tags: []jobstate.Label{{Key: "a"}, {Key: "b", Value: "2"}}, After: &qs.Waiting{After: []qs.Dependency{{Job: other}}}}))
	s := sure(q.view().Submission(id))
	if got := fmt.Sprint(s.Name, s.Tags, s.Request.Priority, s.Request.After[0].Job == other, sure(q.view().Task(id+1)).Limit == qs.Hour/2); got != "a longer name[{b 2} {c 3}] -3 true true" {
		t.Error(got)
	}
	if st := q.view().s; st.Has(st.Key(tagDependents, uint64(first))) || !st.Has(st.Key(tagDependents, uint64(other))) {
		t.Error("the wrong jobs are kept for their dependents")
	}

	// The scheduler may have made the first decision without the update.
	q.start(1, id+2)
	q.wantTasks(other, id+1)
	q.start(1, id+2)
	q.wantTasks(other, id+1, id+2)

	q.must(q.update(qs.Update{Job: id, Time: new(int64(0))}))
	if e := sure(q.view().NewestAudit(0, 1))[0]; e.What != "update job" || sure(q.view().Task(id+2)).Limit != qs.Unlimited {
		t.Errorf("the audit log has %+v", e)
	}
	q.run(first)
	for _, job := range []ids.Job{other, id + 1, id + 2} {
		q.end(job, jobstate.Exited, 0)
	}
	if open := q.info().Queue.Open; open != (Footprint{}) {
		t.Errorf("the empty queue counts %+v", open)
	}
	q.replay()
}

func TestSharesLastForOneRun(t *testing.T) {
	q := newExtendedQueued(t)
	even := q.submit(0)
	id := q.submit(0, func(c *qs.Submit) {
		r := &c.Submission.Request
		r.Each, r.Split, r.Layouts = qs.Amount{CPUs: 4 * qs.CPU}, &qs.Split{Count: 4, CPUs: qs.CPU, Nodes: 4}, []qs.Layout{{Nodes: 4, Each: qs.Amount{CPUs: 1}}}
	})
	start := qs.Start{Job: id, Nodes: []ids.Node{1, 3}, Each: qs.Amount{CPUs: 2}, Shares: []qs.Share{{Count: 1, CPUs: 1}, {Count: 3, CPUs: 3}}}
	other := start
	other.Job = even
	q.decide(qs.Decision{Starts: []qs.Start{other, start}})
	if tasks := sure(q.view().Queue()).Tasks; len(tasks) != 1 || tasks[0].On(1).CPUs != 1 || tasks[0].On(3).CPUs != 3 {
		t.Fatalf("%+v", tasks)
	}
	q.end(id, jobstate.Lost, 0)
	if task := sure(q.view().Queue()).Tasks[0]; task.Placed() || task.Shares != nil {
		t.Errorf("%+v", task)
	}
	q.replay()
}

func TestLayoutPartitionAndStepsAreRecorded(t *testing.T) {
	q := newExtendedQueued(t)
	id := q.submit(0, func(c *qs.Submit) { c.Submission.Request.Layouts = []qs.Layout{{Nodes: 2, Each: qs.Amount{CPUs: 1}}} })
	q.decide(qs.Decision{Starts: []qs.Start{{Job: id, Nodes: []ids.Node{1, 3}, Partition: "p"}}})
	j := sure(q.view().Job(id))
	j.State, j.End, j.Steps = jobstate.Exited, 77, []jobstate.Step{{State: jobstate.StepFailed, End: 5}, {Number: 1, State: jobstate.StepRunning}}
	q.tell(j)
	r := sure(q.view().Record(id))
	if len(r.Nodes) != 2 || r.Partition != "p" || len(r.Steps) != 2 || r.Steps[0].End != 5 || r.Steps[1].State != jobstate.StepCancelled || r.Steps[1].End != 77 {
		t.Errorf("%+v", r)
	}
}

// A job's mail and its notice to the owner are separate entries.
func TestNoticeToOwner(t *testing.T) {
	for to, want := range map[string]string{"": `"":true`, "ana": `"ana":false "":true`} {
		q := newExtendedQueued(t)
		var owner uint32
		id := q.submit(0, func(c *qs.Submit) {
			owner, c.Submission.Mail = c.Submission.UID, qs.Mail{To: to, On: qs.OnEnd, Notify: true}
		})
		q.endWith(id, jobstate.Exited, 0)
		var got []string
		for _, n := range sure(q.view().Notices(0, 99)) {
			got = append(got, fmt.Sprintf("%q:%v", n.To, n.User != nil && *n.User == owner))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestNotices(t *testing.T) {
	q := newExtendedQueued(t)
	const all = qs.OnBegin | qs.OnEnd | qs.OnRequeue
	mail := func(on qs.Events, each bool) func(*qs.Submit) {
		return func(c *qs.Submit) { c.Submission.Mail = qs.Mail{To: "ana", On: on, EachTask: each} }
	}
	expect := func(want string) {
		t.Helper()
		var got []string
		for _, n := range sure(q.view().Notices(0, 99)) {
			got = append(got, fmt.Sprintf("%d:%d:%v", n.Event, n.Outcome, n.Index != nil))
			q.must(q.command(qs.Command{Mailed: n.Number}))
			q.must(q.command(qs.Command{Mailed: n.Number})) // as by a former leader
		}
		if strings.Join(got, " ") != want || q.info().Queue.Notices != 0 {
			t.Errorf("got %q, want %q; %+v", got, want, q.info().Queue)
		}
	}
	id := q.submit(0, mail(all, false))
	q.endWith(id, jobstate.Lost, 0)
	q.endWith(id, jobstate.Exited, 0)
	expect("1:0:false 8:0:false 2:1:false")

	id = q.submit(3, mail(all, false))
	q.run(id + 1)
	q.endWith(id+2, jobstate.Exited, 3)
	q.run(id + 3)
	expect("1:0:false 6:2:false")

	id = q.submit(2, mail(qs.OnFailure, false))
	q.start(1, id+1)
	q.must(q.change(qs.OpCancel, id+1))
	q.end(id+1, jobstate.Killed, 0)
	q.endWith(id+2, jobstate.Exited, 3)
	expect("6:2:false")

	id = q.submit(2, mail(qs.OnFailure, true))
	q.run(id + 1)
	q.endWith(id+2, jobstate.Exited, 3)
	expect("6:2:true")

	q.must(q.change(qs.OpCancel, q.submit(0, mail(qs.OnFailure, false))))
	q.decide(qs.Decision{Failures: []qs.Failure{{Job: q.submit(0, mail(qs.OnFailure, false)), Why: "its dependency failed"}}})
	expect("6:2:false")
	q.replay()
}

// extendedQueueStory sends each kind of command that queuestate.ExtendedRules add, and leaves what they store.
func extendedQueueStory(t testing.TB) *queued {
	q := newExtendedQueued(t)
	q.must(q.command(qs.Command{Capacity: &qs.Capacity{Mail: true}}))
	settings := qs.Settings{Licenses: []qs.Resource{{Name: "matlab", Count: 2}},
		Partitions:   []qs.Partition{{Name: "p", Nodes: []ids.Node{1, 3}, Default: true, Down: true, Closed: true, MaxTime: 2, DefaultTime: 1, MaxNodes: 3, Groups: []qs.Party{{ID: 5, Name: "g"}}}},
		Reservations: []qs.Reservation{{Name: "r", Nodes: []ids.Node{1}, Start: 1, End: 2, Users: []qs.Party{{ID: 6, Name: "u"}}}}}
	c := q.command(qs.Command{})
	c.Queue, c.Object = nil, &ObjectChange{Object: Object{Kind: QueueSettingsObject, Name: QueueSettingsName, Value: wire.MustMarshal(settings)}}
	q.must(c)
	first := q.submit(0, func(c *qs.Submit) { c.Submission.Request.Interactive = true })
	array := q.submit(4, func(c *qs.Submit) {
		s, r := &c.Submission, &c.Submission.Request
		s.Mail, r.Retries, r.AnyOf = qs.Mail{To: "ana", On: qs.OnBegin | qs.OnEnd, EachTask: true}, 1, true
		r.After, r.Partitions, r.Licenses, r.Reservation = []qs.Dependency{{Job: first, When: qs.AfterStart, Delay: 5}}, []string{"p"}, settings.Licenses, "r"
		r.Layouts = []qs.Layout{{Nodes: 2, Each: qs.Amount{CPUs: 1}, Env: []string{"A=b"}}}
	})
	q.endWith(array+1, jobstate.Exited, 1)
	q.endWith(array+1, jobstate.Lost, 0)
	q.decide(qs.Decision{Starts: []qs.Start{{Job: array + 2, Nodes: []ids.Node{1}, Partition: "p"}}, Failures: []qs.Failure{{Job: array, Tasks: qs.Ranges{{First: 3, Last: 3, Step: 1}}}}})
	q.end(array+2, jobstate.Running, 0)
	q.decide(qs.Decision{Orders: []qs.Order{{Job: array + 2, Want: qs.Move, Move: &qs.Transfer{To: 3, Until: 9}}}})
	q.must(q.update(qs.Update{Job: array, Name: new("n"), Time: new(qs.Hour), Begin: new(int64(1)), Partitions: &qs.Names{List: []string{"q"}}}))
	q.must(q.command(qs.Command{Mailed: 1}))
	return q
}

func TestExtendedQueueLayoutIsGolden(t *testing.T) {
	q := extendedQueueStory(t)
	got := dump(t, q.db, "abdhiklmnopqrtuvwx")
	for _, cmd := range q.log {
		if sure(DecodeCommand(cmd)).Queue != nil {
			got += "command " + hex.EncodeToString(cmd) + "\n"
		}
	}
	wantGolden(t, "testdata/queue-2.golden", got)
	q.replay()
}
