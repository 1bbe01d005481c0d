package definitions

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sched/queue"
)

// jobs exports the usage and the unfinished submissions. Running tasks become pending.
func (e *exporter) jobs() error {
	usage, err := e.View.Usage(0, math.MaxInt64)
	if err != nil {
		return err
	}
	e.doc.Usage = slices.Collect(slices.Chunk(usage, queuestate.MaxRestoredUsage))
	q, err := e.View.Queue()
	if err != nil {
		return err
	}
	running, launches := map[ids.Job][]ids.Job{}, map[[sha256.Size]byte]uint32{}
	for _, a := range q.Tasks {
		if a.Want != queuestate.Stop {
			running[a.Submission] = append(running[a.Submission], a.Job)
		}
	}
	for _, s := range q.Submissions {
		if s.Unplace(running[s.ID]); len(s.Pending) == 0 || e.scheduled[s.Token] || s.Request.Interactive {
			continue
		}
		if len(s.Pending)+len(s.Dropped) > queuestate.MaxFragments {
			e.omit("job %d: its unfinished tasks are too scattered", s.ID)
			continue
		}
		if err := e.dropFailed(&s); err != nil {
			return err
		}
		if possible, err := e.resolveDependencies(&s, true); err != nil {
			return err
		} else if !possible {
			continue
		}
		launch, err := e.View.Launch(s.ID)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(launch)
		if _, known := launches[sum]; !known {
			launches[sum], e.doc.Launches = uint32(len(e.doc.Launches)), append(e.doc.Launches, launch)
		}
		e.doc.Jobs = append(e.doc.Jobs, Job{s, launches[sum]})
	}
	for i := range e.doc.Jobs {
		if _, err := e.resolveDependencies(&e.doc.Jobs[i].Submission, false); err != nil {
			return err
		}
	}
	return nil
}

// dropFailed counts the tasks that have ended without success as dropped, unless they are too scattered. No record is
// restored, and a dependency on corresponding tasks must still tell them from the completed ones.
func (e *exporter) dropFailed(s *queuestate.Submission) error {
	if s.Pending.Count()+s.Dropped.Count()+uint64(s.Completed) == uint64(s.Tasks()) {
		return nil
	}
	sound := slices.Clone(s.Pending)
	err := e.View.Records(s, func(r queuestate.Record) bool {
		if task, _ := s.TaskOf(r.Job); r.Outcome == queuestate.Completed {
			sound = append(sound, queuestate.Range{First: task, Last: task, Step: 1})
		}
		return true
	})
	_, failed := queuestate.Ranges{{Last: s.Tasks() - 1, Step: 1}}.Split(sound.Union(nil))
	whole := s.Pending.Count()+failed.Count()+uint64(s.Completed) == uint64(s.Tasks()) // not after an earlier restore
	if whole && len(s.Pending)+len(failed) <= queuestate.MaxFragments {
		s.Dropped, s.Text = failed, "it had ended without success before the backup"
	}
	return err
}

// resolveDependencies removes the dependencies on jobs that the document lacks. It reports whether s can still run. With
// early, it keeps those on later jobs, which an update may have given it.
func (e *exporter) resolveDependencies(s *queuestate.Submission, early bool) (possible bool, _ error) {
	q := &s.Request
	var open []queuestate.Dependency
	var dead ids.Job
	for _, d := range q.After {
		if findJob(e.doc.Jobs, d.Job) >= 0 || early && d.Job > s.ID {
			open = append(open, d)
			continue
		}
		switch end, err := queueserver.EndOf(e.View, d.Job); {
		case err != nil && !errs.Has(err, errs.NotFound):
			return false, err
		case d.When != queuestate.AfterStart && (err != nil || end == queue.Unfinished):
			e.omit("the dependency of job %d on job %d, which is not backed up", s.ID, d.Job)
		case unmet(s, d, end):
			dead = d.Job
		case q.AnyOf && (d.When != queuestate.AfterCorresponding || end == queue.Succeeded):
			q.After, q.Singleton, q.AnyOf = nil, false, false
			return true, nil
		}
	}
	if dead != 0 && (!q.AnyOf || len(open) == 0 && !q.Singleton) {
		if !early { // others may depend on it by now, so it stays, and is restored held like all jobs
			e.omit("the dependency of job %d on job %d, which can never be met", s.ID, dead)
		} else {
			e.omit("job %d: its dependency on job %d can never be met", s.ID, dead)
			return false, nil
		}
	}
	q.After, q.AnyOf = open, q.AnyOf && len(open) > 0
	return true, nil
}

// unmet reports whether a job's end does not meet a dependency on it. The scheduler has already dropped the tasks of an
// array whose corresponding tasks have failed.
func unmet(s *queuestate.Submission, d queuestate.Dependency, end queue.End) bool {
	switch d.When {
	case queuestate.AfterOK:
		return end != queue.Succeeded
	case queuestate.AfterNotOK:
		return end == queue.Succeeded
	case queuestate.AfterCorresponding:
		return end != queue.Succeeded && len(s.Array) == 0
	}
	return false
}

// jobs restores the queue. All jobs get new IDs, above those after which restored output files and checkpoints are named.
func (r *Restore) jobs(ctx context.Context) error {
	do := func(c queuestate.Restore) (*state.Result, error) { return r.AsNode(ctx, state.RestoreCommand(c)) }
	if _, err := do(queuestate.Restore{NextJob: r.Doc.NextJob}); err != nil {
		return err
	}
	for _, part := range r.Doc.Usage {
		if _, err := do(queuestate.Restore{Usage: part}); err != nil {
			return errs.Wrap(err, "restore the usage accounts", "")
		}
	}
	var restored []ids.Job
	translate := func(after []queuestate.Dependency) (known []queuestate.Dependency) {
		for _, d := range after {
			if on := findJob(r.Doc.Jobs, d.Job); on < len(restored) {
				d.Job = restored[on] + d.Job - r.Doc.Jobs[on].Submission.ID
				known = append(known, d)
			}
		}
		return known
	}
	for _, j := range r.Doc.Jobs {
		c := queuestate.Submit{Submission: j.Submission, Launch: r.Doc.Launches[j.Launch]}
		s := &c.Submission
		token := sha256.Sum256(fmt.Append(r.Doc.sum[:], uint64(s.ID))) // makes a repetition find the job
		s.Token, s.Request.After = [16]byte(token[:]), translate(s.Request.After)
		if s.Request.Deadline != 0 {
			s.Request.Deadline, s.Promise = 0, nil
			r.note("held jobs: their deadlines are removed, because this cluster has not accepted them")
		}
		if err := r.adaptJob("held jobs", &c); err != nil {
			return err
		}
		res, err := do(queuestate.Restore{Submit: &c})
		if err != nil {
			return errs.Wrap(err, "restore job", fmt.Sprint(uint64(s.ID)))
		}
		restored = append(restored, res.FirstJob)
	}
	for i, j := range r.Doc.Jobs { // a dependency on a later job needs that job's new ID
		q := &j.Submission.Request
		if !slices.ContainsFunc(q.After, func(d queuestate.Dependency) bool { return d.Job >= j.Submission.ID }) {
			continue
		}
		u := &queuestate.Update{Job: restored[i], After: &queuestate.Waiting{After: translate(q.After), Singleton: q.Singleton, AnyOf: q.AnyOf}}
		if _, err := r.AsNode(ctx, state.QueueCommand(queuestate.Command{Update: u})); err != nil {
			return errs.Wrap(err, "restore the dependencies of job", fmt.Sprint(uint64(j.Submission.ID)))
		}
	}
	if len(restored) > 0 {
		r.note("queued jobs (%d) are held, with new IDs from %d on; after the restore, start each with: unum release JOB", len(restored), restored[0])
	}
	return nil
}

// adaptJob replaces a submission's references to the original cluster.
func (r *Restore) adaptJob(what string, c *queuestate.Submit) (err error) {
	req := &c.Submission.Request
	on := r.sameNodes(req.On)
	switch {
	case len(req.On) == 0 || len(on) >= int(req.Nodes):
	case req.Nodes == 1:
		on = []ids.Node{r.Self}
		r.note("%s: this cluster has no host named %q, so the host %q takes its place", what, r.Doc.Nodes[req.On[0]], r.ownHostname())
	default:
		on = nil
		r.note("%s: this cluster lacks some of the chosen nodes, so any are allowed", what)
	}
	c.Submission.Home, req.On, req.NotOn = r.Self, on, r.sameNodes(req.NotOn)
	if int(req.Nodes) > len(r.nodes) {
		r.note("%s: %d nodes are needed, but this cluster has %d", what, req.Nodes, len(r.nodes))
	}
	l, err := r.adaptLaunch(c.Launch)
	c.Launch = wire.MustMarshal(l)
	r.checkLabels(what, req.Labels)
	return err
}

// adaptLaunch makes this node the home of a launch specification.
func (r *Restore) adaptLaunch(b []byte) (*proto.Launch, error) {
	l := new(proto.Launch)
	if err := wire.Unmarshal(b, l); err != nil {
		return l, damaged("%w", err)
	}
	if l.Client = 0; l.As != nil {
		l.As.Home, l.As.Seen = r.people.ToLocal.IDs(l.As.Tree), r.people.Version
	}
	if old := l.Root.Pin(); old != 0 {
		l.Root.Host = append(r.sameNodes([]ids.Node{old}), r.Self)[0]
		for i, m := range l.Root.Mounts { // no backup has these files, and an empty directory must not pass for them
			l.Root.Mounts[i].Create = m.Create && mounts.HostPaths(l.Root.Mounts[i:i+1]) == nil
		}
		if paths := mounts.HostPaths(l.Root.Mounts); len(paths) > 0 {
			r.note("%s needs %q on node %v; backups contain only /unum", cmp.Or(l.Name, "a job"), paths, l.Root.Host)
		} else {
			r.note("%s runs only on node %v, which host-gateway now means", l.Name, l.Root.Host)
		}
	}
	for _, d := range []*jobstate.Demand{l.Restart, l.Wants} {
		if d != nil {
			d.NotOn, d.Only = r.sameNodes(d.NotOn), l.Root.Pin()
		}
	}
	return l, nil
}

// ownHostname returns the host name of the restoring node.
func (r *Restore) ownHostname() string {
	for _, m := range r.nodes {
		if m.ID == r.Self {
			return m.Hostname
		}
	}
	return r.Self.String()
}

// sameNodes returns the nodes that have the host names of some nodes of the original cluster.
func (r *Restore) sameNodes(old []ids.Node) (out []ids.Node) {
	for _, m := range r.nodes {
		if slices.ContainsFunc(old, func(n ids.Node) bool { return r.Doc.Nodes[n] == m.Hostname }) {
			out = append(out, m.ID)
		}
	}
	return out
}

func (r *Restore) checkLabels(what string, labels []jobstate.Label) {
	for i, l := range labels {
		has := func(m state.Member) bool { return m.Labels[l.Key] == l.Value }
		if jobapi.ProcessorOf(labels[i:i+1]) == "" && !slices.ContainsFunc(r.nodes, has) {
			r.note("%s: no node has the required label %s=%s", what, l.Key, l.Value)
		}
	}
}
