package state

import (
	"math"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Most of these queries read several keys. On a reader that is not a snapshot, they omit what ends meanwhile, and their
// parts may be of different revisions.

// task returns an active task with its job record.
func (s *store) task(id ids.Job) (a queuestate.Active, ok bool) {
	ok = s.Load(s.Key(tagTask, uint64(id)), &a.Task) && s.loadRecord(&a)
	return a, ok
}

func (s *store) loadRecord(a *queuestate.Active) bool {
	return s.Load(s.Key(tagJob, uint64(a.Job)), (*jobstate.Stored)(&a.Record)) && !a.Record.State.Finished()
}

// tasks returns the active tasks from one job ID to another.
func (s *store) tasks(first, last ids.Job) (out []queuestate.Active) {
	s.Scan(s.Key(tagTask, uint64(first)), kv.After(s.Key(tagTask, uint64(last))), func(k, v []byte) bool {
		var a queuestate.Active
		if s.Decode(k, v, &a.Task); s.loadRecord(&a) {
			out = append(out, a)
		}
		return true
	})
	return out
}

// ended calls fn with the submissions of the history and their keys under tagEnded, until it returns false.
func (s *store) ended(from int64, fn func(end int64, sub *submission) bool) {
	s.Scan(s.Key(tagEnded, uint64(max(from, 0))), kv.After(s.Key(tagEnded)), func(k, v []byte) bool {
		var last uint64
		var sub submission
		s.Decode(k, v, &last)
		return !s.Load(s.Key(tagSubmission, last), &sub) || fn(int64(number(k, 0)), &sub)
	})
}

// scanValues decodes the values in [lo, hi) and calls fn with each, until it returns false.
func scanValues[T any](s *store, lo, hi []byte, fn func(T) bool) {
	s.Scan(lo, hi, func(k, v []byte) bool {
		var value T
		s.Decode(k, v, &value)
		return fn(value)
	})
}

func (s *store) counters() (c Counters) {
	s.Load(s.Key(tagCounters), &c)
	return c
}

func notQueued(id ids.Job, what string) error {
	return errs.E(errs.NotFound, "", "", "job %d has no %s in the queue", id, what)
}

// QueueSettingsName is the name of the only object of kind QueueSettingsObject.
const QueueSettingsName = "queue"

// QueueSettings returns the queue's partitions, licences and reservations, and the revision of their object, which is 0
// if there is none.
func (v View) QueueSettings() (settings queuestate.Settings, revision uint64, err error) {
	o, err := v.Object(QueueSettingsObject, QueueSettingsName)
	if err == nil {
		err = errs.Wrap(wire.Unmarshal(o.Value, &settings), "read the partitions", "")
	} else if errs.Has(err, errs.NotFound) {
		err = nil
	}
	return settings, o.Mod, err
}

// Queue returns everything that is not finished. It decodes all of it; use a stateclient.QueueReader to read it repeatedly.
func (v View) Queue() (q queuestate.Queue, err error) {
	defer kv.Catch(&err)
	q.Epoch = v.s.counters().Queue.Epoch
	lo := v.s.Key(tagOpen)
	v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		var sub submission
		if v.s.Load(v.s.Key(tagSubmission, number(k, 0)), &sub) && !sub.Finished() {
			q.Submissions = append(q.Submissions, sub.Submission)
		}
		return true
	})
	q.Tasks = v.s.tasks(0, math.MaxUint64)
	q.Capacities, err = v.Capacities()
	return q, err
}

// Tasks returns the active tasks, by job ID.
func (v View) Tasks() (_ []queuestate.Active, err error) {
	defer kv.Catch(&err)
	return v.s.tasks(0, math.MaxUint64), nil
}

// Task returns one active task.
func (v View) Task(job ids.Job) (_ queuestate.Active, err error) {
	defer kv.Catch(&err)
	a, ok := v.s.task(job)
	if !ok {
		return queuestate.Active{}, notQueued(job, "active task")
	}
	return a, nil
}

// Capacities returns what the current members have declared, by node.
func (v View) Capacities() (out []queuestate.Capacity, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagCapacity)
	scanValues(&v.s, lo, kv.After(lo), func(c queuestate.Capacity) bool {
		out = append(out, c)
		return true
	})
	return out, nil
}

// Submission returns the submission, finished or not, that has this ID or a task with it.
func (v View) Submission(id ids.Job) (_ queuestate.Submission, err error) {
	defer kv.Catch(&err)
	s := v.s.submission(id)
	if s == nil {
		return queuestate.Submission{}, notQueued(id, "submission")
	}
	return s.Submission, nil
}

// Launch returns the launch specification of an unfinished submission.
func (v View) Launch(submission ids.Job) (_ []byte, err error) {
	defer kv.Catch(&err)
	if s := v.s.submission(submission); s != nil && !s.Finished() {
		if launch, ok := v.s.Get(v.s.launchKey(tagLaunch, s)); ok {
			return launch, nil
		}
	}
	return nil, notQueued(submission, "launch specification")
}

// Record returns the history of a task that was placed and has ended. For another job whose job record is gone, it
// returns the outcome while a submission depends on that job.
func (v View) Record(job ids.Job) (r queuestate.Record, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.Key(tagRecord, uint64(job)), &r) {
		return r, notQueued(job, "history")
	}
	return r, nil
}

// Records calls fn with the records of a submission, by job ID, until it returns false.
func (v View) Records(s *queuestate.Submission, fn func(queuestate.Record) bool) (err error) {
	defer kv.Catch(&err)
	scanValues(&v.s, v.s.Key(tagRecord, uint64(s.ID)), kv.After(v.s.Key(tagRecord, uint64(s.LastJob()))), fn)
	return nil
}

// FinishedSubmissions calls fn with the submissions that ended at since or later, in the order in which they finished,
// until it returns false.
func (v View) FinishedSubmissions(since int64, fn func(queuestate.Submission) bool) (err error) {
	defer kv.Catch(&err)
	v.s.ended(max(since, v.s.counters().Queue.FirstEnd), func(_ int64, s *submission) bool {
		return s.End < since || fn(s.Submission)
	})
	return nil
}

// Usage returns the usage of the hours that overlap [since, until), by hour and user.
func (v View) Usage(since, until int64) (out []queuestate.Usage, err error) {
	defer kv.Catch(&err)
	if since = max(since, 0); since >= until {
		return nil, nil
	}
	scanValues(&v.s, v.s.Key(tagHour, uint64(queuestate.HourOf(since))), v.s.Key(tagHour, uint64(until)), func(u queuestate.Usage) bool {
		out = append(out, u)
		return true
	})
	return out, nil
}
