package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	protobuf "google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/queue"
)

// listPart is the size in bytes at which a part of a list is sent.
const listPart = 256 << 10

// List implements api.QueueServer.
func (s *Server) List(req *api.ListQueueRequest, out grpc.ServerStreamingServer[api.ListQueueResponse]) error {
	s.sync(out.Context())
	part, size := &api.ListQueueResponse{}, 0
	err := s.cfg.State.Snapshot(func(v state.View) error {
		l := s.newLister(v, func(e *api.QueueEntry) error {
			part.Entries = append(part.Entries, e)
			if size += protobuf.Size(e); size < listPart {
				return nil
			}
			full := part
			part, size = &api.ListQueueResponse{}, 0
			return out.Send(full)
		})
		l.uids, l.steps = req.Uids, req.Steps
		if len(req.Jobs) > 0 {
			return l.named(req.Jobs)
		}
		return l.all(req.Since != nil, bound(req.Since))
	})
	if err != nil {
		return err
	}
	return out.Send(part)
}

// lister turns one view of the queue into entries.
type lister struct {
	s      *Server
	v      state.View
	people idmap.Map
	uids   []uint32 // local IDs; empty: all users
	steps  bool
	emit   func(*api.QueueEntry) error

	in      *queue.Inputs // nil until load
	reasons map[ids.Job]queue.Reason
}

func (s *Server) newLister(v state.View, emit func(*api.QueueEntry) error) *lister {
	return &lister{s: s, v: v, people: s.cfg.People(), emit: emit}
}

// load reads the unfinished jobs and explains them, once.
func (l *lister) load() (err error) {
	if l.in != nil {
		return nil
	}
	if l.in, err = new(reader).inputs(l.s, l.v); err == nil {
		l.reasons = queue.Explain(l.in)
	}
	return err
}

func (l *lister) wanted(sub *queuestate.Submission) bool {
	return len(l.uids) == 0 || slices.Contains(l.uids, l.people.ToLocal.Of(idmap.User, sub.UID))
}

// all lists the unfinished jobs and, with history, those that have ended since a time.
func (l *lister) all(history bool, since int64) error {
	if err := l.load(); err != nil {
		return err
	}
	unfinished := l.in.Queue.Submissions
	var finished []ids.Job // only their IDs are sorted, to bound the memory
	if history {
		if err := l.v.FinishedSubmissions(since, func(sub queuestate.Submission) bool {
			if l.wanted(&sub) {
				finished = append(finished, sub.ID)
			}
			return true
		}); err != nil {
			return err
		}
	}
	slices.Sort(finished)
	for len(unfinished)+len(finished) > 0 {
		var sub queuestate.Submission
		var err error
		if len(finished) == 0 || len(unfinished) > 0 && unfinished[0].ID < finished[0] {
			sub, unfinished = unfinished[0], unfinished[1:]
		} else {
			sub, err = l.v.Submission(finished[0])
			finished = finished[1:]
		}
		if err == nil && l.wanted(&sub) {
			err = l.submission(&sub, history, since)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// named lists the given submissions and tasks.
func (l *lister) named(jobs []uint64) error {
	var whole ids.Job // the last array that was listed
	for _, id := range slices.Compact(slices.Sorted(slices.Values(jobs))) {
		t, err := lookup(l.v, ids.Job(id))
		switch {
		case errs.Has(err, errs.NotFound), err == nil && (!l.wanted(&t.sub) || t.sub.ID == whole):
			continue
		case err == nil && !t.finished():
			err = l.load()
		}
		if err == nil && t.array {
			whole, err = t.id, l.submission(&t.sub, true, 0)
		} else if err == nil {
			err = l.emit(l.task(&t))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// submission lists a submission's active tasks, with history its finished ones, and then the rest.
func (l *lister) submission(sub *queuestate.Submission, history bool, since int64) error {
	var active []queuestate.Active
	if sub.Active > 0 {
		at, _ := slices.BinarySearchFunc(l.in.Queue.Tasks, sub.ID, func(a queuestate.Active, id ids.Job) int { return cmp.Compare(a.Job, id) })
		active = l.in.Queue.Tasks[at:min(at+int(sub.Active), len(l.in.Queue.Tasks))]
	}
	var err error
	emit := func(e *api.QueueEntry) {
		if err == nil {
			err = l.emit(e)
		}
	}
	if history {
		if failed := l.v.Records(sub, func(r queuestate.Record) bool {
			for ; len(active) > 0 && active[0].Job < r.Job; active = active[1:] {
				emit(l.active(sub, &active[0]))
			}
			if r.End >= since {
				emit(l.finished(sub, &r))
			}
			return err == nil
		}); failed != nil {
			return failed
		}
	}
	for i := range active {
		emit(l.active(sub, &active[i]))
	}
	if history && len(sub.Dropped) > 0 {
		emit(withIndexes(l.dropped(sub, sub.ID), sub, sub.Dropped))
	}
	if len(sub.Pending) > 0 {
		emit(withIndexes(l.pending(sub, sub.ID), sub, sub.Pending))
	}
	return err
}

func withIndexes(e *api.QueueEntry, sub *queuestate.Submission, tasks queuestate.Ranges) *api.QueueEntry {
	if len(sub.Array) > 0 {
		e.Indexes = rangesToAPI(sub.Indexes(tasks))
	}
	return e
}

// task returns the entry of one task.
func (l *lister) task(t *target) *api.QueueEntry {
	switch {
	case t.pending:
		return l.pending(&t.sub, t.id)
	case t.dropped:
		return l.dropped(&t.sub, t.id)
	case t.active != nil:
		return l.active(&t.sub, t.active)
	}
	return l.finished(&t.sub, t.record)
}

// entry returns what a job, or an array, has from its submission.
func (l *lister) entry(sub *queuestate.Submission, job ids.Job) *api.QueueEntry {
	r := &sub.Request
	e := &api.QueueEntry{Job: uint64(job), Submission: uint64(sub.ID), ArrayLimit: sub.Limit,
		Uid: l.people.ToLocal.Of(idmap.User, sub.UID), User: api.Text(l.people.Name(idmap.User, sub.UID)),
		Name: api.Text(sub.Name), Argv: sub.Argv, Cwd: sub.Cwd, Stdout: sub.Output[0], Stderr: sub.Output[1],
		Each: amountToAPI(r.Each), NodeCount: r.Nodes, TimeLimit: durationToAPI(r.Time), Priority: r.Priority,
		Deadline: timeToAPI(r.Deadline), Submitted: timeToAPI(sub.Submitted), Begin: timeToAPI(r.Begin), AfterAnyOf: r.AnyOf, Singleton: r.Singleton,
		Licenses: countsToAPI(r.Licenses), Reservation: api.Text(r.Reservation), Mail: mailToAPI(sub.Mail), NoRestart: r.NoRestart, Interactive: r.Interactive}
	if task, ok := sub.TaskOf(job); ok && len(sub.Array) > 0 {
		e.Index = new(sub.Array.At(task))
	}
	if len(sub.Tags) > 0 {
		e.Tags = map[string]string{}
	}
	for _, tag := range sub.Tags {
		e.Tags[api.Text(tag.Key)] = api.Text(tag.Value)
	}
	setPartition(e, strings.Join(r.Partitions, ","))
	for _, d := range r.After {
		e.After = append(e.After, &api.Dependency{Job: uint64(d.Job), Condition: api.Dependency_Condition(d.When), Delay: durationToAPI(d.Delay)})
	}
	return e
}

func setPartition(e *api.QueueEntry, name string) {
	if name == "" {
		return
	}
	if e.Tags == nil {
		e.Tags = map[string]string{}
	}
	e.Tags[partitionTag] = api.Text(name)
}

// placed adds what an entry has from its task's placement.
func (l *lister) placed(e *api.QueueEntry, nodes []ids.Node, each queuestate.Amount, partition string, steps []jobstate.Step) {
	e.Each, e.Nodes, e.NodeCount = amountToAPI(each), l.hosts(nodes), max(e.NodeCount, uint32(len(nodes)))
	if setPartition(e, partition); !l.steps {
		return
	}
	for _, s := range steps {
		e.Steps = append(e.Steps, &api.Step{Number: s.Number, Name: api.Text(s.Name), State: api.Step_State(s.State), Tasks: s.Tasks, Cpus: s.CPUs,
			NodeCount: s.NodeCount, Nodes: l.hosts(s.Nodes), Start: timeToAPI(s.Start), End: timeToAPI(s.End), Code: s.Code, Signal: s.Signal,
			Cpu: durationToAPI(s.CPU), PeakBytes: s.Peak})
	}
}

func explain(e *api.QueueEntry, why queue.Reason) {
	e.Reason, e.Text, e.Advice, e.AtRisk = string(why.Code), api.Text(why.Text), api.Text(why.Advice), api.Text(why.AtRisk)
}

func (l *lister) pending(sub *queuestate.Submission, job ids.Job) *api.QueueEntry {
	e, why := l.entry(sub, job), l.reasons[sub.ID]
	e.State, e.Start = api.QueueEntry_PENDING, timeToAPI(why.Start)
	explain(e, why)
	return e
}

func (l *lister) dropped(sub *queuestate.Submission, job ids.Job) *api.QueueEntry {
	e := l.entry(sub, job)
	e.State, e.Text, e.End = api.QueueEntry_CANCELLED, api.Text(sub.Text), timeToAPI(sub.End)
	return e
}

func (l *lister) active(sub *queuestate.Submission, a *queuestate.Active) *api.QueueEntry {
	e, why := l.entry(sub, a.Job), l.reasons[a.Job]
	explain(e, why)
	if e.Starts, e.Migrations = a.Starts, l.migrations(a.Record.Migrations); a.Away != nil {
		return l.away(e, a)
	} else if len(a.Nodes) == 0 {
		e.State, e.Start = api.QueueEntry_PENDING, timeToAPI(why.Start)
		return e
	}
	ran := a.Ran
	if a.Want != queuestate.Suspend {
		ran += max(l.in.Now-a.Changed, 0)
	}
	l.placed(e, a.Nodes, a.Each, a.Partition, a.Record.Steps)
	e.Start, e.Elapsed = timeToAPI(a.Start), durationToAPI(ran)
	switch {
	case a.Want == queuestate.Suspend:
		e.State = api.QueueEntry_SUSPENDED
	case a.Want != queuestate.Run && a.Want != queuestate.Move:
		e.State, e.Text = api.QueueEntry_ENDING, api.Text(a.Why)
	case a.Record.State == jobstate.Running:
		e.State = api.QueueEntry_RUNNING
	default: // its node has not started it yet, so it cannot take signals
		e.State, e.Reason, e.Elapsed = api.QueueEntry_PENDING, string(queue.Starting), nil
	}
	return e
}

var finalStates = map[queuestate.Outcome]api.QueueEntry_State{
	queuestate.Completed: api.QueueEntry_COMPLETED, queuestate.Failed: api.QueueEntry_FAILED, queuestate.Cancelled: api.QueueEntry_CANCELLED,
	queuestate.Timeout: api.QueueEntry_TIMEOUT, queuestate.OutOfMemory: api.QueueEntry_OUT_OF_MEMORY, queuestate.NodeFailed: api.QueueEntry_NODE_FAILED,
}

func (l *lister) finished(sub *queuestate.Submission, r *queuestate.Record) *api.QueueEntry {
	e := l.entry(sub, r.Job)
	if e.Migrations = l.migrations(r.Migrations); r.Away != nil {
		atSite(e, r.Away)
	} else if len(r.Nodes) > 0 {
		l.placed(e, r.Nodes, r.Each, r.Partition, r.Steps)
	}
	e.State, e.Text, e.Code, e.Signal, e.Starts = finalStates[r.Outcome], api.Text(r.Text), r.Code, r.Signal, r.Starts
	e.Start, e.End, e.Elapsed, e.Cpu, e.PeakBytes = timeToAPI(r.Start), timeToAPI(r.End), durationToAPI(r.Ran), durationToAPI(r.CPU), r.Peak
	return e
}

func (l *lister) migrations(moves []jobstate.Migration) (out []*api.Migration) {
	for _, m := range moves {
		out = append(out, &api.Migration{Number: m.Number, From: api.Text(l.s.host(m.From)), To: api.Text(l.s.host(m.To)), Time: timeToAPI(m.Time), Reason: api.Text(m.Why)})
	}
	return out
}

func (l *lister) hosts(nodes []ids.Node) (names []string) {
	for _, n := range nodes {
		names = append(names, api.Text(l.s.host(n)))
	}
	return names
}

// Nodes implements api.QueueServer.
func (s *Server) Nodes(ctx context.Context, _ *api.QueueNodesRequest) (*api.QueueNodesResponse, error) {
	s.sync(ctx)
	resp := &api.QueueNodesResponse{}
	return resp, s.cfg.State.Snapshot(func(v state.View) error {
		q, err := s.queue.Read(v)
		nodes, allocated := s.nodes(), queue.Allocated(&q)
		for _, c := range q.Capacities {
			if n, ok := nodes[c.Node]; ok {
				resp.Nodes = append(resp.Nodes, &api.QueueNode{Node: uint64(c.Node), Host: api.Text(s.host(c.Node)), Labels: n.Labels,
					Status:   map[queue.Status]string{queue.Up: "up", queue.Drained: "drained", queue.Reclaimed: "reserved", queue.Down: "down"}[n.Status],
					Capacity: amountToAPI(c.Amount), Allocated: allocatedToAPI(allocated[c.Node], c.Amount), Reason: api.Text(s.nodeReason(v, &c))})
			}
		}
		return err
	})
}

// allocatedToAPI counts all allocated GPUs under their type, also those of jobs that asked for none in particular.
func allocatedToAPI(allocated, capacity queuestate.Amount) *api.Amount {
	out := amountToAPI(allocated)
	for _, r := range capacity.Resources {
		if n := out.Resources[queuestate.GPU]; n > 0 && queuestate.IsGPUType(r.Name) {
			out.Resources[api.Text(r.Name)] = n
		}
	}
	return out
}

// nodeReason returns why a node is drained, or for whom it rests.
func (s *Server) nodeReason(v state.View, c *queuestate.Capacity) string {
	if k, err := v.Get(jobstate.DrainKey(c.Node)); err == nil {
		return string(state.Cut(k.Value, state.MaxText))
	}
	var users []string
	for _, streak := range c.Streaks {
		if streak.Rests(s.now()) {
			users = append(users, s.userName(streak.UID))
		}
	}
	if len(users) == 0 {
		return ""
	}
	return "rests after quick failures of jobs of " + strings.Join(users, ", ")
}

// userName returns a user's name for a message.
func (s *Server) userName(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	return cmp.Or(s.cfg.People().Name(idmap.User, uid), fmt.Sprintf("user %d", uid))
}
