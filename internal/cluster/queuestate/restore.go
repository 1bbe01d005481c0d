package queuestate

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// RestoreRules is the version of the cluster state's rules that a Restore needs.
	RestoreRules = 2
	// MaxRestoredUsage bounds the entries of Restore.Usage.
	MaxRestoredUsage = 2048
	// MaxRestoredJob bounds Restore.NextJob, so that job IDs stay exact in JSON.
	MaxRestoredJob = 1 << 52
)

// Restore adds a part of another cluster's queue. Repeating it changes nothing.
type Restore struct {
	NextJob ids.Job `cbor:"1,keyasint,omitempty"` // no lower ID is assigned from now on
	Usage   []Usage `cbor:"2,keyasint,omitempty"` // except where the user has usage in that hour
	// Submit is held, and keeps its time and the progress of its tasks. Tasks that have ended get no Record.
	Submit *Submit `cbor:"3,keyasint,omitempty"`
}

func (r *Restore) check() error {
	if r.NextJob > MaxRestoredJob || len(r.Usage) > MaxRestoredUsage ||
		slices.ContainsFunc(r.Usage, func(u Usage) bool { return u.Hour < 0 || u.Hour != HourOf(u.Hour) }) {
		return invalid("the restored job ID or usage is malformed")
	}
	if r.Submit == nil {
		return nil
	}
	if err := (&Command{Submit: r.Submit}).Check(); err != nil {
		return err
	}
	s := &r.Submit.Submission
	all := slices.Concat(s.Pending, s.Dropped)
	malformed := func(r Range) bool { return r.Step != 1 || r.First > r.Last || r.Last >= s.Tasks() }
	if len(s.Pending) == 0 || len(all) > MaxFragments || slices.ContainsFunc(all, malformed) || len(s.Text) > MaxText ||
		all.union(nil).Count() != all.Count() || all.Count()+uint64(s.Completed) > uint64(s.Tasks()) {
		return invalid("the progress of the restored job is malformed")
	}
	return nil
}

// Unplace makes active tasks pending again, for a backup.
func (s *Submission) Unplace(jobs []ids.Job) {
	var tasks Ranges
	for _, job := range jobs {
		task, _ := s.TaskOf(job)
		tasks = append(tasks, Range{task, task, 1})
	}
	s.Pending, s.Active = s.Pending.union(tasks), 0
}

// Resume follows Accept. It holds the submission, and gives it the progress that it had in a backup.
func (s *Submission) Resume(was *Submission) {
	s.Pending, s.Dropped = was.Pending.union(nil), was.Dropped.union(nil)
	s.Submitted, s.Completed, s.Text, s.Learned = min(s.Submitted, was.Submitted), was.Completed, was.Text, was.Learned
	s.Hold(true)
}
