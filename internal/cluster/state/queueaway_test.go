package state

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func (q *queued) hear(n qs.News) {
	n.Was = *sure(q.view().Task(n.Job)).Away
	q.must(q.command(qs.Command{News: []qs.News{n, n}}))
}

func (q *queued) sendAway() ids.Job {
	id := q.submit(0, func(c *qs.Submit) { c.Submission.Request.Sites = []string{"b"} })
	q.decide(qs.Decision{Departures: []qs.Departure{{Job: id, Link: 2, Site: "c"}, {Job: id, Link: 1, Site: "b"}}})
	q.hear(qs.News{Job: id, Copy: 77})
	return id
}

func TestOnlyItsSiteEndsATaskThatIsAway(t *testing.T) {
	q := newExtendedQueued(t)
	id := q.sendAway()
	q.start(1, id)
	q.decide(qs.Decision{Failures: []qs.Failure{{Job: id}}, Orders: []qs.Order{{Job: id, Lost: true}}})
	q.must(q.command(qs.Command{News: []qs.News{{Job: id, Was: qs.Away{Link: 1, Site: "b"}, End: &qs.VisitEnd{}}}})) // of a former leader
	q.must(q.change(qs.OpCancel, id))
	if a := sure(q.view().Task(id)); a.Placed() || a.Want != qs.Stop || *a.Away != (qs.Away{Link: 1, Site: "b", Job: 77}) {
		t.Fatalf("%+v", a.Task)
	}
	q.hear(qs.News{Job: id, End: &qs.VisitEnd{}})
	if r := sure(q.view().Record(id)); r.Outcome != qs.Cancelled {
		t.Errorf("%+v", r)
	}
}

func TestEndsOfAVisit(t *testing.T) {
	q := newExtendedQueued(t)
	for end, want := range map[qs.VisitEnd]qs.Outcome{
		{Outcome: qs.Completed, Ran: 1 << 62, Peak: -1}: qs.Completed, {Outcome: qs.Completed, Signal: 9}: qs.Failed, {Outcome: qs.Failed}: qs.Failed,
		{Outcome: qs.Timeout}: qs.Timeout, {Outcome: 200}: qs.NodeFailed, {Code: 3}: 0,
	} {
		id := q.sendAway()
		if q.hear(qs.News{Job: id, End: &end}); want == 0 {
			q.run(id)
			want = qs.Completed
		}
		if r, j := sure(q.view().Record(id)), sure(q.view().Job(id)); r.Outcome != want || r.Ran > qs.Hour || (j.ExitCode() == 0) != (want == qs.Completed) {
			t.Errorf("%+v: %+v", end, r)
		}
	}
}
