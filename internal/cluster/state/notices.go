package state

import (
	"cmp"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Notices are the mails about queued jobs that have yet to be sent. Only queuestate.ExtendedRules let a job ask for them.

// mailBegin follows the first placement of a task.
func (t *txn) mailBegin(s *submission, job ids.Job) {
	switch {
	case s.Mail.On == 0:
	case s.MailsTasks():
		t.notify(s, s.Notice(job, queuestate.OnBegin, ""))
	case s.Pending.Count()+s.Dropped.Count()+1 == uint64(s.Tasks()):
		t.notify(s, s.Notice(s.ID, queuestate.OnBegin, ""))
	}
}

// mailRun follows the end of a run. end is nil if the task runs again.
func (t *txn) mailRun(s *submission, a *queuestate.Active, was *jobstate.Job, end *queuestate.Record) {
	switch {
	case s.Mail.On == 0:
	case !s.MailsTasks():
		if end != nil && s.FirstFailure == 0 && s.EndNotice(end).Event&queuestate.OnFailure != 0 {
			s.FirstFailure = end.Job
		}
	case end != nil:
		t.notify(s, s.EndNotice(end))
	case was.State == jobstate.Running:
		t.notify(s, s.Notice(a.Job, queuestate.OnRequeue, cmp.Or(s.HeldFor, a.Record.Past)))
	}
}

// mailSummary follows the end of a submission. It leaves out one whose tasks have all had a notice.
func (t *txn) mailSummary(s *submission) {
	if s.Mail.On != 0 && (!s.MailsTasks() || len(s.Dropped) > 0) {
		var firstBad queuestate.Record
		t.Load(t.Key(tagRecord, uint64(cmp.Or(s.FirstFailure, s.FirstBad))), &firstBad)
		t.notify(s, s.Summary(firstBad))
	}
}

func (t *txn) notify(s *submission, n queuestate.Notice) {
	if n.Event&s.Mail.On == 0 {
		return
	}
	if n.To != "" || !s.Mail.Notify {
		t.addNotice(n)
	}
	if s.Mail.Notify { // a separate entry, so that a failing mail does not repeat it
		n.To, n.User = "", new(s.UID)
		t.addNotice(n)
	}
}

func (t *txn) addNotice(n queuestate.Notice) {
	if q := &t.count.Queue; q.Notices >= queuestate.MaxNotices {
		q.LostNotices++
	} else {
		q.Notices++
		q.LastNotice++
		n.Number, n.Time, n.Text = q.LastNotice, t.count.Time, Cut(n.Text, MaxText)
		t.save(t.Key(tagNotice, n.Number), n)
	}
}

func (t *txn) dropNotice(number uint64) {
	if key := t.Key(tagNotice, number); t.Has(key) {
		t.delete(key)
		t.count.Queue.Notices--
	}
}

// Notices returns up to n waiting notices whose numbers are at least from, in order.
func (v View) Notices(from uint64, n int) (out []queuestate.Notice, err error) {
	defer kv.Catch(&err)
	if v.s.counters().Queue.Notices == 0 { // even an empty scan passes over deleted keys
		return nil, nil
	}
	scanValues(&v.s, v.s.Key(tagNotice, from), kv.After(v.s.Key(tagNotice)), func(notice queuestate.Notice) bool {
		out = append(out, notice)
		return len(out) < n
	})
	return out, nil
}
