package queuestate

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Accept sets the fields that the state machine maintains, for a new submission.
func (s *Submission) Accept(id ids.Job, learned Learned, now int64) {
	s.ID, s.Submitted, s.Learned, s.Pending = id, now, learned, span(0, s.Tasks()-1)
	s.Dropped, s.Active, s.Completed, s.Text, s.FirstBad, s.Code, s.End = nil, 0, 0, "", 0, 0, 0
	s.HeldFor, s.Begun, s.Updated, s.FirstFailure = "", 0, 0, 0
}

// Select returns the numbers of the tasks that a change names. c.Job must belong to the submission.
func (s *Submission) Select(c *Change) (Ranges, error) {
	task, single := s.TaskOf(c.Job)
	switch {
	case (c.Op == OpHold || c.Op == OpRelease) && (c.Job != s.ID || len(c.Indexes) > 0):
		return nil, invalid("only a whole array can be held or released; this one is job %d", s.ID)
	case single && len(c.Indexes) > 0:
		return nil, invalid("job %d is not an array", c.Job)
	case single:
		return span(task, task), nil
	case len(c.Indexes) == 0:
		return span(0, s.Tasks()-1), nil
	}
	tasks := s.tasksAt(c.Indexes)
	if len(tasks) == 0 {
		return nil, errs.E(errs.NotFound, "", "", "array %d has no task with such an index", s.ID)
	}
	return tasks, nil
}

// Drop ends those of the tasks that are pending, and reports whether there were any. It fails and changes nothing if
// the remaining tasks would be too scattered. Dropping all tasks never fails.
func (s *Submission) Drop(tasks Ranges, why string) (bool, error) {
	gone, rest := s.Pending.split(tasks)
	if len(gone) == 0 {
		return false, nil
	}
	dropped := s.Dropped.union(gone)
	if len(rest)+len(dropped) > MaxFragments {
		return false, errs.E(errs.TooLarge, "", "", "this would split array %d into more than %d ranges; cancel consecutive tasks or the whole array", s.ID, MaxFragments)
	}
	s.Pending, s.Dropped, s.Text = rest, dropped, why
	return true, nil
}

// DropAll is Drop for all tasks.
func (s *Submission) DropAll(why string) bool {
	some, _ := s.Drop(s.Pending, why) // the number of ranges cannot grow
	return some
}

// activate counts a pending task as active, and reports whether it may become so.
func (s *Submission) activate(job ids.Job) bool {
	task, ok := s.TaskOf(job)
	if !ok || !s.Pending.Has(task) || s.Limit != 0 && s.Active >= s.Limit {
		return false
	}
	_, rest := s.Pending.split(span(task, task))
	if len(rest)+len(s.Dropped) > MaxFragments {
		return false
	}
	s.Pending = rest
	s.Active++
	return true
}

// Max returns the larger of each value.
func (l Learned) Max(other Learned) Learned {
	return Learned{max(l.Memory, other.Memory), max(l.Time, other.Time)}
}

// Hold holds or releases the submission. A hold gives up the nodes of a promise, because they may be promised again.
func (s *Submission) Hold(held bool) {
	if s.Held, s.HeldFor = held, ""; held && s.Promise != nil {
		s.Promise = &Promise{Start: s.Promise.Start}
	}
}
