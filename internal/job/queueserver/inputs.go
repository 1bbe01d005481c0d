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
	if r.noteReleases(in); len(q.Submissions) == 0 {
		return in, nil
	}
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
	in.Ends, err = r.dependencies(v, q.Submissions)
	return in, err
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
