package queueserver

import (
	"cmp"
	"context"
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
)

// target is what a job ID denotes in the queue: an array, or one task in one of four conditions.
type target struct {
	id    ids.Job
	sub   queuestate.Submission
	array bool
	task  uint32 // its number, unless array

	pending, dropped bool
	active           *queuestate.Active
	record           *queuestate.Record
}

func (t *target) finished() bool {
	if t.array {
		return t.sub.Finished()
	}
	return t.dropped || t.record != nil
}

// began returns when the task, or the last task of the array, was first placed or was dropped.
func (t *target) began() (at int64, has bool) {
	switch {
	case t.active != nil:
		return t.active.Start, len(t.sub.Request.Sites) == 0 || t.active.Starts > 0 || runs(t.active) // a site may yet refuse it
	case t.record != nil:
		return t.record.Start, true
	}
	return cmp.Or(t.sub.Begun, t.sub.Submitted), t.dropped || len(t.sub.Pending) == 0
}

// lookup finds a job ID in one view. Class NotFound: it is not the queue's, or has left the history.
func lookup(v state.View, id ids.Job) (t target, err error) {
	t.id = id
	if t.sub, err = v.Submission(id); err != nil {
		return t, err
	}
	var isTask bool
	t.task, isTask = t.sub.TaskOf(id)
	t.array = !isTask
	t.pending, t.dropped = isTask && t.sub.Pending.Has(t.task), isTask && t.sub.Dropped.Has(t.task)
	if t.array || t.pending || t.dropped {
		return t, nil
	}
	a, err := v.Task(id)
	if !errs.Has(err, errs.NotFound) {
		t.active = &a
		return t, err
	}
	r, err := v.Record(id)
	t.record = &r
	return t, err
}

// read is lookup in the local replica as it is.
func (s *Server) read(id ids.Job) (t target, err error) {
	err = s.cfg.State.Snapshot(func(v state.View) error {
		t, err = lookup(v, id)
		return err
	})
	return t, err
}

// find is lookup in an up-to-date replica. It spares other jobs the read barrier: a queued job's submission precedes its record.
func (s *Server) find(ctx context.Context, id ids.Job) (t target, queued bool, err error) {
	_, known := s.cfg.Registry.Outbox.Get(id)
	if !known {
		_, err := s.cfg.State.View().Job(id)
		known = err == nil
	}
	if t, err = s.read(id); err == nil && !t.finished() || errs.Has(err, errs.NotFound) && !known {
		s.sync(ctx)
		t, err = s.read(id)
	}
	if errs.Has(err, errs.NotFound) {
		return t, false, nil
	}
	return t, err == nil, err
}

// name returns the job as users write it: 41, or 41_7 for a task of an array.
func (t *target) name() string {
	if t.array || len(t.sub.Array) == 0 {
		return fmt.Sprint(uint64(t.id))
	}
	return fmt.Sprintf("%d_%d", t.sub.ID, t.sub.Array.At(t.task))
}
