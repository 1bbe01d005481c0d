package queueserver

import (
	"slices"
	"sort"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/sched/queue"
)

// usageAge is how long a reader reuses the users' past usage, which changes slowly and is costly to read.
const usageAge = time.Second

// reader collects the scheduler's inputs, and caches what is final or changes slowly. The zero value is ready.
type reader struct {
	ends    map[ids.Job]queue.End
	arrays  map[ids.Job]queue.Array
	usage   []queuestate.Usage
	usageAt clock.Instant

	tasks    []queuestate.Active // of the previous inputs
	released map[ids.Node]int64  // when a task last left each node
}

// Inputs returns the scheduler's inputs from the local replica as it is now.
func (s *Server) Inputs() (*queue.Inputs, error) { return s.inputs(new(reader)) }

// inputs returns the scheduler's inputs from one view of the cluster state.
func (r *reader) inputs(s *Server, v state.View) (*queue.Inputs, error) {
	q, err := s.queue.Read(v)
	in := &queue.Inputs{Now: s.now(), Policy: s.cfg.Cluster.Policy(), Seed: uint64(clock.Now()), Queue: q, Nodes: s.nodes()}
	if err != nil {
		return nil, err
	}
	if in.Settings, _, err = v.QueueSettings(); err != nil {
		return nil, err
	}
	if r.noteReleases(in); len(q.Submissions) == 0 {
		return in, nil
	}
	in.Moves = new(MoveSettings(v))
	if now := clock.Now(); r.usageAt == 0 || now.Sub(r.usageAt) > usageAge {
		if r.usage, err = v.Usage(in.Now-int64(queue.UsageWindow), in.Now+int64(time.Hour)); err != nil {
			return nil, err
		}
		r.usageAt = now
	}
	in.Usage, in.Users = r.usage, map[uint32]string{}
	people := s.cfg.People()
	for i := range q.Submissions {
		uid := q.Submissions[i].UID
		if _, seen := in.Users[uid]; seen {
			continue
		}
		in.Users[uid] = people.Name(idmap.User, uid)
		if err := addQuota(in, v, uid); err != nil {
			return nil, err
		}
	}
	if in.Ends, err = r.dependencies(v, q.Submissions); err != nil {
		return nil, err
	}
	return in, r.addProgress(in, v)
}

// addProgress adds what the dependencies on starts and on corresponding tasks need to know.
func (r *reader) addProgress(in *queue.Inputs, v state.View) error {
	in.Starts, in.Arrays = map[ids.Job]int64{}, map[ids.Job]queue.Array{}
	seen := map[queuestate.Dependency]bool{}
	for i := range in.Queue.Submissions {
		s := &in.Queue.Submissions[i]
		for _, d := range s.Request.After {
			if d.Delay = 0; d.When < queuestate.AfterStart || len(s.Pending) == 0 || seen[d] {
				continue
			}
			seen[d] = true
			t, err := lookup(v, d.Job)
			switch {
			case errs.Has(err, errs.NotFound): // a job of unum run has started; its record may be gone
				j, _ := v.Job(d.Job)
				in.Starts[d.Job], err = j.Start, nil
			case err != nil:
			case d.When == queuestate.AfterCorresponding && t.array:
				in.Arrays[d.Job], err = progressOf(v, &t.sub, in.Queue.Tasks, r.arrays[d.Job].Failed)
			case d.When == queuestate.AfterStart:
				if at, has := t.began(); has {
					in.Starts[d.Job] = at
				}
			}
			if err != nil {
				return err
			}
		}
	}
	r.arrays = in.Arrays
	return nil
}

// progressOf sorts the ended tasks of an array. It reads their records only if more have failed than in an earlier result.
func progressOf(v state.View, sub *queuestate.Submission, tasks []queuestate.Active, failed queuestate.Ranges) (_ queue.Array, err error) {
	one := func(job ids.Job) queuestate.Range {
		task, _ := sub.TaskOf(job)
		return queuestate.Range{First: task, Last: task, Step: 1}
	}
	open := slices.Clone(sub.Pending)
	for i := range tasks {
		if tasks[i].Submission == sub.ID {
			open = append(open, one(tasks[i].Job))
		}
	}
	_, ended := queuestate.Ranges{{Last: sub.Tasks() - 1, Step: 1}}.Split(open.Union(nil))
	if ended.Count()-failed.Count() != uint64(sub.Completed) {
		failed = slices.Clone(sub.Dropped)
		var completed queuestate.Ranges
		err = v.Records(sub, func(r queuestate.Record) bool {
			if r.Outcome == queuestate.Completed {
				completed = append(completed, one(r.Job))
			} else {
				failed = append(failed, one(r.Job))
			}
			return true
		})
		// A restored array has no records of earlier tasks. If some of those failed, none counts as completed.
		if failed = failed.Union(nil); ended.Count()-failed.Count() != uint64(sub.Completed) {
			return queue.Array{Submission: *sub, Completed: completed.Union(nil), Failed: failedBeside(ended, completed)}, err
		}
	}
	_, completed := ended.Split(failed)
	return queue.Array{Submission: *sub, Completed: completed, Failed: failed}, err
}

func failedBeside(ended, completed queuestate.Ranges) queuestate.Ranges {
	_, failed := ended.Split(completed.Union(nil))
	return failed
}

// noteReleases tells the scheduler when tasks have left their nodes, whose load samples may still show their memory.
func (r *reader) noteReleases(in *queue.Inputs) {
	if r.released == nil {
		r.released = map[ids.Node]int64{}
	}
	rest := in.Queue.Tasks
	for i := range r.tasks {
		was := &r.tasks[i]
		for len(rest) > 0 && rest[0].Job < was.Job {
			rest = rest[1:]
		}
		if len(rest) == 0 || rest[0].Job != was.Job || !slices.Equal(rest[0].Nodes, was.Nodes) {
			for _, id := range was.Nodes {
				r.released[id] = in.Now
			}
		}
	}
	r.tasks = in.Queue.Tasks
	for id, at := range r.released {
		if n, member := in.Nodes[id]; member && at <= in.Now { // the clock may have gone back
			n.Released = at
			in.Nodes[id] = n
		}
	}
}

// dependencies returns the state of each job that the submissions wait for, except for those submissions themselves
// and their pending tasks.
func (r *reader) dependencies(v state.View, subs []queuestate.Submission) (map[ids.Job]queue.End, error) {
	ends := map[ids.Job]queue.End{}
	for i := range subs {
		for _, d := range subs[i].Request.After {
			if _, seen := ends[d.Job]; seen || waits(subs, d.Job) {
				continue
			}
			end, err := r.ends[d.Job], error(nil)
			if end == queue.Unfinished {
				end, err = EndOf(v, d.Job)
			}
			if err == nil {
				ends[d.Job] = end
			} else if !errs.Has(err, errs.NotFound) {
				return nil, err
			}
		}
	}
	r.ends = ends
	return ends, nil
}

// waits reports whether a job is one of the submissions, which are sorted, or a pending task of one.
func waits(subs []queuestate.Submission, job ids.Job) bool {
	i := sort.Search(len(subs), func(i int) bool { return subs[i].ID > job }) - 1
	if i < 0 {
		return false
	}
	task, ok := subs[i].TaskOf(job)
	return subs[i].ID == job || ok && subs[i].Pending.Has(task)
}

// EndOf returns the state of a job or an array. Class NotFound: the cluster state does not have it, or no longer.
func EndOf(v state.View, id ids.Job) (queue.End, error) {
	t, err := lookup(v, id)
	switch {
	case errs.Has(err, errs.NotFound): // it may be a job of unum run
		j, err := v.Job(id)
		if errs.Has(err, errs.NotFound) {
			r, err := v.Record(id)
			return endWhen(true, r.Outcome == queuestate.Completed), err
		}
		return endWhen(j.State.Finished(), j.State == jobstate.Exited && j.ExitCode() == 0), err
	case err != nil:
		return 0, err
	case t.array:
		return endWhen(t.sub.Finished(), t.sub.Succeeded()), nil
	}
	return endWhen(t.finished(), t.record != nil && t.record.Outcome == queuestate.Completed), nil
}

func endWhen(finished, succeeded bool) queue.End {
	switch {
	case !finished:
		return queue.Unfinished
	case succeeded:
		return queue.Succeeded
	}
	return queue.Unsuccessful
}
