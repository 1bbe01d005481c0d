package state

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

// queueModel applies random commands, and remembers every report and every end.
type queueModel struct {
	*queued
	rng         *rand.Rand
	submissions []ids.Job
	reports     []jobstate.Job
	ends        map[ids.Job]qs.Record
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func (m *queueModel) step() {
	rng := m.rng
	m.now += rng.Int64N(qs.Hour) - qs.Hour/4
	open := sure(m.view().Queue())
	if len(open.Submissions) < 3 {
		m.submissions = append(m.submissions, m.submit(rng.Uint32N(6), func(c *qs.Submit) {
			s := &c.Submission
			s.Limit, s.Request.Retries, s.Request.NoRestart, c.Launch = rng.Uint32N(4), rng.Uint32N(2), rng.IntN(2) == 0, []byte{pick[byte](rng, 1, 2)}
			s.Request.After = []qs.Dependency{{Job: 1 + ids.Job(rng.Uint64N(uint64(m.info().NextJob-1)))}}
		}))
		return
	}
	job := func() ids.Job {
		s := pick(rng, open.Submissions...)
		return s.ID + ids.Job(rng.Uint32N(s.Tasks()+1))
	}
	switch n := rng.IntN(20); {
	case n < 5:
		m.start(pick[ids.Node](rng, 1, 3), job(), job(), job())
	case n < 7:
		m.decide(qs.Decision{
			Orders:   []qs.Order{{Job: job(), Want: pick(rng, qs.Run, qs.Suspend, qs.Evict), Lost: rng.IntN(3) == 0}},
			Failures: []qs.Failure{{Job: job()}}[:rng.IntN(4)/3],
		})
	case n == 7 && m.info().Rules >= qs.ExtendedRules:
		m.do(m.update(qs.Update{Job: job(), Time: new(rng.Int64N(qs.Hour)), After: &qs.Waiting{After: []qs.Dependency{{Job: job()}}[:rng.IntN(2)]}}))
	case n < 9:
		m.do(m.change(pick(rng, qs.OpHold, qs.OpRelease, qs.OpRelease, qs.OpCancel, qs.OpRequeue, qs.OpUnsavable), job()))
	case n < 16 && len(open.Tasks) > 0:
		j := pick(rng, open.Tasks...).Record
		j.State = pick(rng, jobstate.Running, jobstate.Running, jobstate.Exited, jobstate.Exited, jobstate.Lost, jobstate.Killed)
		if j.State.Finished() {
			j.Code, j.Cause = rng.IntN(2), pick(rng, 0, 0, 0, 0, 0, jobstate.OverTime, jobstate.OverMemory, jobstate.Declined)
		}
		if m.reports = append(m.reports, j); rng.IntN(4) > 0 { // otherwise it is delayed
			m.tell(j)
		}
	case len(m.reports) > 0:
		j := pick(rng, m.reports[max(len(m.reports)-12, 0):]...)
		if _, ended := m.ends[j.ID]; ended && rng.IntN(2) == 0 {
			c := m.command(qs.Command{})
			c.Queue, c.DropJob = nil, j.ID
			m.do(c)
		}
		m.tell(j)
	}
}

// check verifies that each task of the submissions is in exactly one state, and that no end ever changes.
func (m *queueModel) check(submissions []ids.Job) {
	v := m.view()
	for _, id := range submissions {
		s := sure(v.Submission(id))
		var active, completed uint32
		for task := range s.Tasks() {
			job, states := s.JobOf(task), 0
			a, noTask := v.Task(job)
			r, noRecord := v.Record(job)
			for _, is := range []bool{s.Pending.Has(task), s.Dropped.Has(task), noTask == nil, noRecord == nil} {
				if is {
					states++
				}
			}
			if was, ended := m.ends[job]; states != 1 || ended && !reflect.DeepEqual(was, r) {
				m.t.Fatalf("job %d is in %d states; it ended with %+v, and now with %+v", job, states, was, r)
			}
			j, noJob := v.Job(job)
			if noTask == nil {
				if active++; a.Placed() != (j.Node != 0) || a.Placed() && a.Nodes[0] != j.Node {
					m.t.Fatalf("task %+v has the record %+v", a.Task, j)
				}
			} else if noJob == nil && (noRecord != nil || !j.State.Finished() || (j.ExitCode() == 0) != (r.Outcome == qs.Completed)) {
				m.t.Fatalf("job %+v has the history %+v", j, r)
			}
			if noRecord == nil {
				m.ends[job] = r
			}
			if r.Outcome == qs.Completed {
				completed++
			}
		}
		_, noLaunch := v.Launch(id)
		if s.Active != active || s.Completed != completed || s.Limit != 0 && active > s.Limit || s.Finished() != (s.End != 0) || s.Finished() != (noLaunch != nil) {
			m.t.Fatalf("%d active and %d completed tasks, launch %v: %+v", active, completed, noLaunch, s)
		}
	}
	open, c := sure(v.Queue()), m.info()
	if int64(len(open.Submissions)) != c.Queue.Open.Count || uint64(len(open.Tasks)) != c.Queue.Tasks || c.Unfinished != c.Queue.Tasks+2 { // people has two jobs
		m.t.Fatalf("counters %+v for %+v", c.Counters, open)
	}
}

func TestQueueModel(t *testing.T) {
	outcomes := map[qs.Outcome]bool{}
	for seed := range uint64(3) {
		t.Log("seed", seed)
		cluster := newQueued
		if seed == 1 {
			cluster = newExtendedQueued
		}
		m := &queueModel{queued: cluster(t), rng: rand.New(rand.NewPCG(seed, 1)), ends: map[ids.Job]qs.Record{}}
		for range 400 {
			m.step()
			m.check(m.submissions[max(len(m.submissions)-3, 0):])
		}
		for _, id := range m.submissions {
			m.do(m.change(qs.OpCancel, id))
		}
		for _, a := range sure(m.view().Tasks()) {
			m.end(a.Job, jobstate.Lost, 0)
		}
		m.check(m.submissions)

		var jobs, ran, charged int64
		for _, u := range sure(m.view().Usage(0, qs.MaxInstant)) {
			jobs, charged = jobs+int64(u.Jobs), charged+int64(u.CPU)
		}
		for _, r := range m.ends {
			ran, outcomes[r.Outcome] = ran+r.Ran/1e6, true
		}
		c := m.info()
		if jobs != int64(len(m.ends)) || charged > ran+jobs || charged < ran-1000 || // each part of a run is rounded to milliseconds
			c.Queue.Open != (Footprint{}) || c.Queue.History.Count != jobs+int64(len(m.submissions)) || c.Finished+2 != uint64(len(sure(m.view().Jobs()))) {
			t.Fatalf("%d tasks ran for %d ms; %d were charged %d ms; %+v", len(m.ends), ran, jobs, charged, c.Counters)
		}
		m.replay()
	}
	if len(outcomes) != int(qs.NodeFailed) {
		t.Fatalf("only the outcomes %v occurred", outcomes)
	}
}
