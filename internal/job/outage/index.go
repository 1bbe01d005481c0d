package outage

import (
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/proto"
)

// index holds the unfinished jobs of some nodes. It reads all job records only when those nodes change.
type index struct {
	nodes    map[ids.Node]bool
	revision uint64 // of jobs; 0: they must be read again
	jobs     map[ids.Job]*entry
}

// entry is what the cluster state says about an unfinished job.
type entry struct {
	jobstate.Job
	kind       kind
	queued     bool
	submission ids.Job    // if queued
	nodes      []ids.Node // a gang has several
}

// update brings the index up to date with a snapshot of the cluster state.
func (x *index) update(v state.View, nodes map[ids.Node]bool) error {
	since := x.revision
	if !maps.Equal(nodes, x.nodes) {
		since = 0
	}
	x.nodes, x.revision = nodes, 0
	records, err := x.takeChanged(v, since)
	if errs.Has(err, errs.Stale) {
		records, err = x.takeChanged(v, 0)
	}
	if err != nil {
		return err
	}
	for _, r := range records {
		if e, err := readEntry(v, r, nodes); err != nil {
			return err
		} else if e != nil {
			x.jobs[r.ID] = e
		}
	}
	x.revision, err = v.Revision()
	return err
}

// takeChanged returns the records of the jobs that have changed after a revision, and drops their entries.
func (x *index) takeChanged(v state.View, since uint64) (records []jobstate.Job, err error) {
	if since == 0 {
		x.jobs = map[ids.Job]*entry{}
		return v.Jobs()
	}
	events, err := v.Changes(since, math.MaxInt)
	if err != nil {
		return nil, err
	}
	changed := map[ids.Job]bool{}
	for _, e := range events {
		if id, err := strconv.ParseUint(e.Key, 10, 64); err == nil && (e.Kind == state.KindJob || e.Kind == state.KindQueue) {
			changed[ids.Job(id)] = true
		}
	}
	for id, e := range x.jobs {
		if changed[e.submission] {
			changed[id] = true
		}
	}
	for id := range changed {
		delete(x.jobs, id)
		if r, err := v.Job(id); err == nil {
			records = append(records, r)
		} else if !errs.Has(err, errs.NotFound) {
			return nil, err
		}
	}
	return records, nil
}

// readEntry returns nil unless the job is unfinished and uses one of the nodes.
func readEntry(v state.View, r jobstate.Job, nodes map[ids.Node]bool) (*entry, error) {
	if r.State.Finished() || r.Node == 0 {
		return nil, nil
	}
	task, err := v.Task(r.ID)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return nil, err
	}
	j := &entry{Job: r, queued: err == nil, submission: task.Submission, nodes: append([]ids.Node{r.Node}, task.Nodes...)}
	if !slices.ContainsFunc(j.nodes, func(n ids.Node) bool { return nodes[n] }) {
		return nil, nil
	}
	return j, j.classify(v, &task.Task)
}

func (j *entry) classify(v state.View, task *queuestate.Task) (err error) {
	switch j.kind = restartable; {
	case j.State == jobstate.Waiting, task.Want == queuestate.Stop, task.Want == queuestate.Requeue:
		j.kind = expendable
	case !j.Spec.Restart:
		j.kind = irreplaceable
	case j.queued:
		s, err := v.Submission(task.Submission)
		if s.Request.NoRestart {
			j.kind = irreplaceable
		}
		return err
	default:
		var l proto.Launch
		switch j.Spec.Again, err = v.Again(j.ID); {
		case wire.Unmarshal(j.Spec.Again, &l) != nil:
			j.kind = irreplaceable
		case l.Replica.Replaced():
			j.kind = replica
		case l.Replica != nil:
			j.kind = guest
		}
	}
	return err
}
