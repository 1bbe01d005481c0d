package agent

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

const (
	// admitPatience is how long a task waits for a node that is full or does not know its user yet. The node then
	// gives it back; doing so at once would only make the scheduler try again.
	admitPatience = 2 * time.Second
	// admitRetry is the pause between its attempts.
	admitRetry = 100 * time.Millisecond
)

// TaskSource connects a TaskFollower to the cluster state. Its functions may be called concurrently.
type TaskSource struct {
	Submission func(ids.Job) (queuestate.Submission, error)
	Launch     func(submission ids.Job) ([]byte, error)
	Host       func(ids.Node) string
	// HasGPUs reports whether this node offers any to the queue.
	HasGPUs func() bool
	// Refuse tells the queue that a task cannot follow its order, with OpUnsavable or OpUnmovable.
	Refuse func(ctx context.Context, op queuestate.Op, job ids.Job, why string) error
}

// TaskFollower makes a node's jobs match the tasks of the batch queue. One goroutine uses it.
type TaskFollower struct {
	m   *Manager
	src TaskSource
	wg  sync.WaitGroup // starts
	// taken has the incarnations that this node has dealt with, for as long as the replica shows them as waiting. The
	// cluster state would accept a second start until it has heard of the end.
	taken map[ids.Job]ids.Incarnation
}

// NewTaskFollower returns a follower for the manager's node.
func (m *Manager) NewTaskFollower(src TaskSource) *TaskFollower {
	return &TaskFollower{m: m, src: src, taken: map[ids.Job]ids.Incarnation{}}
}

// Wait returns when the starts that Follow has begun are the manager's, or are given up.
func (f *TaskFollower) Wait() { f.wg.Wait() }

// Follow starts the tasks that wait on this node, passes on orders, and kills the jobs that the queue has given up. It
// does not block. With again, the caller repeats the call soon even if nothing changes.
//
// tasks are all those of a replica, which may be behind. But they must not be older than in the previous call, or
// than the start of this daemon.
func (f *TaskFollower) Follow(ctx context.Context, tasks []queuestate.Active) (again bool) {
	jobs, ready := f.m.queuedJobs()
	if !ready {
		return true
	}
	waiting := map[ids.Job]bool{}
	for i := range tasks {
		t := &tasks[i]
		r, j := &t.Record, jobs[t.Job]
		delete(jobs, t.Job)
		if j != nil {
			again = f.steer(j, t) || again
		}
		if r.State != jobstate.Waiting || r.Node != f.m.cfg.Self {
			continue
		}
		if waiting[t.Job] = true; f.taken[t.Job] >= r.Incarnation {
			again = again || t.Want != queuestate.Run // its job may not exist yet
		} else if t.Want != queuestate.Suspend {
			f.taken[t.Job] = r.Incarnation
			task := *t
			f.wg.Go(func() { f.take(ctx, &task) })
		}
	}
	maps.DeleteFunc(f.taken, func(id ids.Job, _ ids.Incarnation) bool { return !waiting[id] })
	for _, j := range jobs {
		j.mu.Lock()
		known := j.recovered || j.orders.lastTask() != nil // otherwise it has migrated here ahead of the replica
		j.mu.Unlock()
		again = known && !j.abandon("the queue has ended the job") || again
	}
	return again
}

// queuedJobs returns the queued jobs that have not ended here. Until ready, some may be missing.
func (m *Manager) queuedJobs() (jobs map[ids.Job]*job, ready bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	jobs = map[ids.Job]*job{}
	for id, j := range m.jobs {
		if j.queued && !closed(j.over) {
			jobs[id] = j
		}
	}
	return jobs, m.recovered
}

// steer applies a task to its job on this node. It reports whether that has to be repeated.
func (f *TaskFollower) steer(j *job, t *queuestate.Active) (again bool) {
	switch own := j.record(); {
	case t.Record.Runs() > own.Runs():
		return !j.abandon("the job was declared lost")
	case t.Record.Runs() < own.Runs():
	case j.arrives():
		return true
	case t.Want == queuestate.Move && (t.Record.Node != f.m.cfg.Self || t.Record.Incarnation < own.Incarnation):
		arrived := t.Task // the order was for the job's previous node
		arrived.Want, arrived.Move = queuestate.Run, nil
		j.orders.follow(arrived, &f.src)
	default:
		j.orders.follow(t.Task, &f.src)
		return !j.limit.update(&t.Task)
	}
	return false
}

// take starts a task that waits on this node. Nobody waits for the result, so every failure is reported.
func (f *TaskFollower) take(ctx context.Context, t *queuestate.Active) {
	m, r := f.m, t.Record
	if !f.awaitPredecessor(ctx, &r) {
		return
	}
	var e *proto.Ending
	if t.Want == queuestate.Run {
		e = f.admit(ctx, t)
	} else {
		e = endingFor(&t.Task)
	}
	if e != nil {
		e = onLoss.outcome(e)
		r.State, r.Code, r.Text, r.Cause, r.End, r.Spec.Again = e.State, e.Code, e.Text, e.Reason, m.cfg.Clock.Wall().UnixNano(), nil
		m.cfg.Registry.Put(r)
	}
}

// awaitPredecessor waits until an earlier incarnation has left this node. It returns false if this one has been here.
func (f *TaskFollower) awaitPredecessor(ctx context.Context, r *jobstate.Job) bool {
	old, last, _ := f.m.find(r.ID)
	if old != nil {
		last = old.record()
	}
	switch {
	case last.Runs() >= r.Runs() && last.Node == f.m.cfg.Self: // a move that never arrived here may have had this incarnation's number
		if old == nil {
			f.m.cfg.Registry.Put(last) // an earlier daemon may have had no time for that
		}
		return false
	case old != nil:
		select {
		case <-old.left:
		case <-time.After(proto.KillTimeout + proto.FlushTimeout):
		case <-ctx.Done():
		}
	}
	if last.State == jobstate.Lost && last.Runs() > 1 { // a task that is lost again and again must not spin
		clock.Sleep(ctx, min(time.Unix(0, last.Start).Add(proto.RestartPause).Sub(f.m.cfg.Clock.Wall()), proto.RestartPause))
	}
	return true
}

// admit hands a task to the manager, or returns how it ends instead.
func (f *TaskFollower) admit(ctx context.Context, t *queuestate.Active) *proto.Ending {
	m := f.m
	for began := time.Now(); ; clock.Sleep(ctx, admitRetry) {
		switch {
		case ctx.Err() != nil, m.stopping():
			return proto.Killed(fmt.Sprintf("the daemon of node %v was stopped before the job started", m.cfg.Self))
		case m.cfg.Drained != nil && m.cfg.Drained():
			return proto.Killed(fmt.Sprintf("node %v was drained before the job started", m.cfg.Self))
		case m.reclaimed.Load():
			return proto.Killed(fmt.Sprintf("node %v was reclaimed for its owner before the job started", m.cfg.Self))
		}
		j, err := f.newJob(t)
		if err == nil {
			err = m.startWaiting(j, &t.Record)
		}
		if err == nil {
			return nil
		}
		switch s, _ := f.src.Submission(t.Submission); {
		case errs.Has(err, errs.NotSupported), s.Request.Visitor != nil && errs.Has(err, errs.Permission):
			return declinedTask(errs.Line(err))
		case errs.Has(err, errs.Permission), errs.Has(err, errs.Corrupt), errs.Has(err, errs.Invalid): // no node would do better
			return &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeFailed, Text: errs.Line(err)}
		case time.Since(began) > admitPatience:
			return proto.Killed("the job could not start: " + errs.Line(err))
		}
	}
}

// newJob returns the job for a task that waits on this node.
func (f *TaskFollower) newJob(t *queuestate.Active) (*job, error) {
	m, r := f.m, t.Record
	s, err := f.src.Submission(t.Submission)
	if err == nil {
		r.Spec.Again, err = f.src.Launch(t.Submission)
	}
	if err != nil {
		return nil, err
	}
	l, err := proto.StoredLaunch(&r)
	if err == nil {
		err = cmp.Or(m.checkDriver(l.Driver), m.become(&l, r.Home))
	}
	if err != nil {
		return nil, err
	}
	l.Job, l.Blind, l.Batch = t.Job, false, cmp.Or(l.Batch, &proto.Batch{})
	layout, _ := s.Request.Layout(len(t.Nodes))
	l.Name, l.Timeout = cmp.Or(s.Name, l.Name), s.Request.Time // an update may have changed them
	l.Limits = jobstate.Limits{MilliCPUs: int64(t.Each.CPUs), Memory: layout.Each.Memory, Urgent: s.Promise != nil, Bind: !l.Batch.Interactive}
	if split := s.Request.Split; split != nil && len(t.Shares) > 0 {
		l.Limits.MilliCPUs, l.Limits.Memory = int64(t.Shares[0].CPUs), cmp.Or(split.Memory*int64(t.Shares[0].Count), s.Request.Each.Memory)
	}
	l.Wants = cmp.Or(l.Wants, &jobstate.Demand{Labels: s.Request.Labels, NotOn: s.Request.NotOn, Memory: uint64(l.Limits.Memory)})
	switch {
	case l.Batch.Visit != nil:
		l.Batch.Immobile = "it belongs to another site"
	case l.Batch.Interactive:
		l.Batch.Immobile = "it is interactive"
	case len(t.Nodes) > 1:
		l.Batch.Immobile = immobileGang
	case len(t.Each.Resources) > 0:
		l.Batch.Immobile = fmt.Sprintf("it holds the resource %s of its node", t.Each.Resources[0].Name)
	case len(s.Request.On) > 0:
		l.Batch.Immobile = "it was submitted for particular nodes"
	}
	described := f.describe(t, &s, &l)
	l.Program.Env = described.Environment(l.Program.Env)
	j := m.newJob(l, r.Home)
	j.queued, j.rec.Local.Queued, j.files = true, true, described.Files()
	j.rec.Spec.Argv = jobstate.CutArgv(l.Program.Argv, queuestate.ShownArgv) // each task reports it twice
	j.orders.task, j.rec.Local.Visitor = &t.Task, l.Visit() != nil
	return j, nil
}

// describe collects what a task's variables and file names depend on.
func (f *TaskFollower) describe(t *queuestate.Active, s *queuestate.Submission, l *proto.Launch) *batch.Task {
	b := l.Batch
	d := &batch.Task{Job: uint64(t.Job), Name: cmp.Or(l.Name, filepath.Base(string(l.Program.Argv[0]))), User: cmp.Or(l.As.Name, fmt.Sprint(l.As.Here.UID)),
		Hosts: []string{f.src.Host(f.m.cfg.Self)}, CPUs: int64(max((t.On(f.m.cfg.Self).CPUs+queuestate.CPU-1)/queuestate.CPU, 1)), Memory: l.Limits.Memory,
		GPUs: t.GPUs, HasGPUs: f.src.HasGPUs(), Starts: max(t.Starts, 1), Began: time.Now(), Limit: time.Duration(cmp.Or(t.Limit, l.Timeout)),
		Input: string(b.Input), Output: [2]string{string(b.Output[0]), string(b.Output[1])}, Append: b.Append, Slurm: b.Slurm, PBS: b.PBS}
	layout, _ := s.Request.Layout(len(t.Nodes))
	d.Layout, d.Partition, d.Reservation = layout.Env, t.Partition, s.Request.Reservation
	for _, h := range t.Shares {
		d.NodeTasks, d.NodeCPUs = append(d.NodeTasks, int64(h.Count)), append(d.NodeCPUs, int64((h.CPUs+queuestate.CPU-1)/queuestate.CPU))
	}
	for _, r := range s.Request.Licenses {
		d.Licenses = append(d.Licenses, fmt.Sprintf("%s:%d", r.Name, r.Count))
	}
	for _, n := range t.Nodes[min(len(t.Nodes), 1):] {
		d.Hosts = append(d.Hosts, f.src.Host(n))
	}
	if d.Array = ArrayOf(s, t.Job); b.Visit != nil {
		d.Job, d.Array, d.User, d.Starts = uint64(b.Visit.Job), b.Visit.Array, b.Visit.User, d.Starts+b.Visit.Starts
	}
	return d
}

// ArrayOf returns a task's place in its array.
func ArrayOf(s *queuestate.Submission, job ids.Job) (a batch.Array) {
	if task, ok := s.TaskOf(job); ok && len(s.Array) > 0 {
		a = batch.Array{ID: uint64(s.ID), Index: s.Array.At(task), Min: s.Array[0].First, Max: s.Array[len(s.Array)-1].Last, Step: 1, Count: s.Tasks()}
		if len(s.Array) == 1 {
			a.Step = s.Array[0].Step
		}
	}
	return a
}

// declinedTask is the end of a task for which this node lacks something. The queue tries other nodes.
func declinedTask(why string) *proto.Ending {
	return &proto.Ending{State: jobstate.Lost, Reason: jobstate.Declined, Text: why}
}

// cutReason shortens a reason to what the cluster state stores.
func cutReason(why string) string {
	return strings.ToValidUTF8(why[:min(len(why), proto.MaxReason)], "")
}

// immobileGang is proto.Batch.Immobile of a gang. Jobs of earlier daemons are recognized by this text.
const immobileGang = "it is a gang, which stays on its nodes"
