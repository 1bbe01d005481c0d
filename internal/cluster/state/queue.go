package state

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// QueueCommand returns the command that carries c. It fails with class NotSupported until all storage nodes have
// declared the rule version that c needs.
func QueueCommand(c queuestate.Command) Command {
	return Command{Rules: c.Needs(), Queue: &c}
}

// QueueCounters are the queue's part of the Counters.
type QueueCounters struct {
	Epoch   uint64    `cbor:"1,keyasint,omitempty"` // see queuestate.Decision
	Tasks   uint64    `cbor:"2,keyasint,omitempty"` // active ones
	Open    Footprint `cbor:"3,keyasint,omitzero"`  // unfinished submissions, with their launch specifications
	History Footprint `cbor:"4,keyasint,omitzero"`  // finished submissions and their records

	// Bounds of the keys under tagEnded and tagHour, so that no scan passes over deleted keys.
	FirstEnd  int64 `cbor:"5,keyasint,omitempty"`
	LastEnd   int64 `cbor:"6,keyasint,omitempty"`
	FirstHour int64 `cbor:"7,keyasint,omitempty"`

	Notices     uint64 `cbor:"8,keyasint,omitempty"`  // mails that wait to be sent
	LastNotice  uint64 `cbor:"9,keyasint,omitempty"`  // the number of the latest
	LostNotices uint64 `cbor:"10,keyasint,omitempty"` // those that did not fit, ever
}

// Footprint is the number and the size of some stored entries.
type Footprint struct {
	Count int64 `cbor:"1,keyasint,omitempty"`
	Bytes int64 `cbor:"2,keyasint,omitempty"`
}

func (f *Footprint) add(count, bytes int64) { f.Count, f.Bytes = f.Count+count, f.Bytes+bytes }

// hasQueue reports whether the cluster's rule version includes the queue.
func (t *txn) hasQueue() bool { return t.count.Rules >= queuestate.Rules }

// hasExtendedQueue reports whether the cluster's rule version includes queuestate.ExtendedRules.
func (t *txn) hasExtendedQueue() bool { return t.count.Rules >= queuestate.ExtendedRules }

// refusalOf converts an error of package queuestate, or nil.
func refusalOf(err error) Refusal {
	if err == nil {
		return done
	}
	return no(errs.ClassOf(err), "%v", err)
}

// queueEvent notes a change of the queue.
func (t *txn) queueEvent(key string, gone bool) {
	t.count.Revision = max(t.count.Revision, t.begun+1)
	t.event(KindQueue, key, gone)
}

func jobKey(id ids.Job) string { return strconv.FormatUint(uint64(id), 10) }

func (t *txn) queue(c *queuestate.Command) (id ids.Job, r Refusal) {
	if t.count.Rules < queuestate.RestoreRules {
		c.Restore = nil // as an older release does
	}
	if !t.hasExtendedQueue() {
		c.Downgrade()
	}
	if r := refusalOf(c.Check()); r.refused() {
		return 0, r
	}
	switch {
	case c.Submit != nil:
		id, r = t.submit(c.Submit, false)
	case c.Restore != nil:
		id, r = t.restoreQueue(c.Restore)
	case c.Change != nil:
		r = t.change(c.Change)
	case c.Decision != nil:
		r = t.decide(c.Decision)
	case c.Update != nil:
		r = t.update(c.Update)
	case len(c.News) > 0:
		t.hear(c.News)
	case c.Mailed != 0:
		t.dropNotice(c.Mailed)
	default:
		r = t.putCapacity(*c.Capacity)
	}
	if !r.refused() {
		t.pruneBudget += pruneStep
	}
	return id, r
}

func (t *txn) putCapacity(c queuestate.Capacity) Refusal {
	me := t.rights.who.Node
	if c.Node = cmp.Or(c.Node, me); c.Node != me {
		return no(errs.Permission, "%v cannot declare the capacity of %v", me, c.Node)
	}
	var was queuestate.Capacity
	key := t.Key(tagCapacity, uint64(me))
	known := t.Load(key, &was)
	if c.Streaks = was.Streaks; !known || !reflect.DeepEqual(was, c) {
		t.save(key, c)
		t.queueEvent(me.String(), false)
	}
	return done
}

// dropCapacity removes the capacity of a node that no longer belongs to the cluster.
func (t *txn) dropCapacity(node ids.Node) {
	if key := t.Key(tagCapacity, uint64(node)); t.Has(key) {
		t.delete(key)
		t.queueEvent(node.String(), true)
	}
}

func (t *txn) checkEpoch(epoch uint64) Refusal {
	if now := t.count.Queue.Epoch; epoch != now {
		return no(errs.Stale, "the queue has changed: its epoch is %d, not %d", now, epoch)
	}
	return done
}

func (t *txn) decide(d *queuestate.Decision) Refusal {
	if r := t.checkEpoch(d.Epoch); r.refused() {
		return r
	}
	t.count.Queue.Epoch++
	t.queueEvent("", false)
	stores := map[ids.Node]bool{}
	for _, m := range t.members() {
		stores[m.ID] = m.Role == RoleStore && m.State.Belongs()
	}
	for _, o := range d.Orders {
		a, ok := t.task(o.Job)
		if !ok || !a.Placed() {
			continue
		}
		switch s, why := t.submission(o.Job), Cut(o.Why, MaxText); {
		case o.Lost:
			was := a.Record
			t.endRun(s, &a, &was, a.Lose(&s.Submission, why, t.count.Time))
		case o.Move == nil:
			t.order(s, &a, o.Want, why)
		case stores[o.Move.To]:
			t.move(&a, *o.Move, why)
		}
	}
	for _, start := range d.Starts {
		if !slices.ContainsFunc(start.Nodes, func(n ids.Node) bool { return !stores[n] }) {
			t.start(&start)
		}
	}
	for _, leave := range d.Departures {
		t.activate(leave.Job, func(a *queuestate.Active, s *queuestate.Submission) bool { return a.Depart(s, leave, t.count.Time) })
	}
	for _, f := range d.Failures {
		s, why := t.submission(f.Job), Cut(f.Why, MaxText)
		if s == nil || t.outdated(s) {
			continue
		}
		if a, ok := t.task(f.Job); ok && !a.MayRun() {
			was := a.Record
			t.endRun(s, &a, &was, a.Abandon(&s.Submission, queuestate.Failed, why, t.count.Time))
		} else if s.ID == f.Job && dropFailed(s, f.Tasks, why) {
			t.saveSubmission(s)
		}
	}
	return done
}

// outdated reports whether the scheduler may have made the present decision without a submission's last update. Raising
// the epoch for an update would let one user's commands delay everybody's queue.
func (t *txn) outdated(s *submission) bool { return s.Updated == t.count.Queue.Epoch }

// dropFailed drops some pending tasks, or all for an empty set, and reports whether it did.
func dropFailed(s *submission, tasks queuestate.Ranges, why string) bool {
	if len(tasks) == 0 {
		return s.DropAll(why)
	}
	dropped, _ := s.Drop(tasks.Union(nil), why) // the scheduler fails all tasks before they get too scattered
	return dropped
}

func (t *txn) start(start *queuestate.Start) {
	if len(start.Receipt) > MaxReceipt {
		start.Receipt = nil
	}
	t.activate(start.Job, func(a *queuestate.Active, s *queuestate.Submission) bool { return a.Place(s, start, t.count.Time) })
}

// hear records what has become of tasks at other sites.
func (t *txn) hear(news []queuestate.News) {
	for _, n := range news {
		a, ok := t.task(n.Job)
		if !ok {
			continue
		}
		if n.End != nil {
			n.End.Text = Cut(n.End.Text, MaxText)
		}
		s, was := t.submission(n.Job), a.Record
		if e, applies := a.Hear(&s.Submission, &n, t.count.Time); applies {
			t.endRun(s, &a, &was, e)
		}
	}
}

// activate stores a pending or unplaced task, if a transition applies to it.
func (t *txn) activate(job ids.Job, transition func(*queuestate.Active, *queuestate.Submission) bool) {
	s := t.submission(job)
	a, again := t.task(job)
	was := a.Record
	if s == nil || t.outdated(s) || !again && t.count.Unfinished >= MaxUnfinished || !transition(&a, &s.Submission) {
		return
	}
	t.storeJob(&a.Record, &was)
	t.saveTask(&a.Task)
	if !again {
		t.count.Queue.Tasks++
		t.mailBegin(s, a.Job)
		t.saveSubmission(s)
	}
}

func (t *txn) order(s *submission, a *queuestate.Active, want queuestate.Want, why string) {
	if charge, changed := a.Order(want, why, t.count.Time); changed {
		t.count.Revision++
		t.saveTask(&a.Task)
		charge.Spread(s.UID, t.charge)
	}
}

func (t *txn) move(a *queuestate.Active, to queuestate.Transfer, why string) {
	if len(to.Receipt) > MaxReceipt {
		to.Receipt = nil
	}
	if a.OrderMove(to, why, t.count.Time) {
		t.count.Revision++
		t.saveTask(&a.Task)
	}
}

func (t *txn) saveTask(task *queuestate.Task) {
	t.save(t.Key(tagTask, uint64(task.Job)), task)
	t.queueEvent(jobKey(task.Job), false)
}

// reportTask is putJob for a job that has a task.
func (t *txn) reportTask(a *queuestate.Active, report jobstate.Job) Refusal {
	was := a.Record
	s := t.submission(a.Job)
	e, r := a.Report(&s.Submission, report, t.rights.who.Node, t.count.Time)
	switch {
	case r != nil:
		return no(r.Class, "%s", r.Why)
	case report.State.Finished():
		t.endRun(s, a, &was, e)
	default:
		if t.storeJob(&a.Record, &was); a.Record.Node != was.Node {
			t.saveTask(&a.Task)
		}
	}
	return done
}

// endRun stores a task whose run has ended, and its submission if that has changed. was is the earlier job record.
func (t *txn) endRun(s *submission, a *queuestate.Active, was *jobstate.Job, e queuestate.Effect) {
	held := false
	if e.Run.Node != 0 && t.hasExtendedQueue() {
		held = e.Record == nil && a.Remember(&s.Submission, e.Run)
		var c queuestate.Capacity
		if key := t.Key(tagCapacity, uint64(e.Run.Node)); t.Load(key, &c) && c.Learn(s.UID, e.Run, t.count.Time) {
			t.save(key, c)
		}
	}
	if t.storeEffect(s, a, was, e); e.Record != nil || held {
		t.saveSubmission(s)
	}
}

// storeEffect is endRun without storing the submission.
func (t *txn) storeEffect(s *submission, a *queuestate.Active, was *jobstate.Job, e queuestate.Effect) {
	t.storeJob(&a.Record, was)
	e.Charge.Spread(s.UID, t.charge)
	t.mailRun(s, a, was, e.Record)
	if e.Record == nil {
		t.saveTask(&a.Task)
		return
	}
	t.delete(t.Key(tagTask, uint64(a.Job)))
	t.queueEvent(jobKey(a.Job), true)
	t.count.Queue.Tasks--
	t.chargeEnd(s.UID, 0)
	t.addRecord(s, e.Record)
	t.noteInterruption(&a.Record, was, e.Record.Outcome == queuestate.NodeFailed)
	if e.Record.Outcome == queuestate.Completed && e.Record.Away == nil {
		t.learn(s, e.Used)
	}
}

// changeable returns a job's submission if it is unfinished, and if the UID by is its owner's or 0.
func (t *txn) changeable(job ids.Job, by uint32) (*submission, Refusal) {
	s := t.submission(job)
	switch {
	case s == nil:
		return nil, no(errs.NotFound, "job %d is not in the queue", job)
	case by != 0 && by != s.UID:
		return nil, no(errs.Permission, "job %d belongs to another user", job)
	case s.Finished():
		return nil, no(errs.NotFound, "job %d has already ended", job)
	}
	return s, done
}

func (t *txn) change(c *queuestate.Change) Refusal {
	s, r := t.changeable(c.Job, c.By)
	if r.refused() {
		return r
	}
	tasks, err := s.Select(c)
	if err != nil {
		return refusalOf(err)
	}
	why := Cut(c.Why, MaxText)
	switch c.Op {
	case queuestate.OpCancel:
		return t.cancel(s, tasks, cmp.Or(why, "cancelled"), c.Job)
	case queuestate.OpRequeue:
		placed := slices.DeleteFunc(t.tasksOf(s, tasks), func(a queuestate.Active) bool { return !a.MayRun() || a.Want == queuestate.Stop })
		if len(placed) == 0 {
			return no(errs.Invalid, "job %d is not running, or is being cancelled", c.Job)
		}
		for i := range placed {
			t.order(s, &placed[i], queuestate.Requeue, why)
		}
	case queuestate.OpUnsavable, queuestate.OpUnmovable:
		a, ok := t.task(c.Job)
		asked := c.Op == queuestate.OpUnmovable && a.Move != nil && a.Move.Until != 0
		if me := t.rights.who.Node; !ok || a.Record.Node != me && !asked {
			return no(errs.Stale, "job %d does not run on %v", c.Job, me)
		}
		if c.Op == queuestate.OpUnsavable {
			a.RefuseEviction(why)
		} else {
			charge := a.RefuseMove(why, t.count.Time)
			charge.Spread(s.UID, t.charge)
		}
		t.saveTask(&a.Task)
	default:
		hold, byAdmin := c.Op == queuestate.OpHold, c.By != s.UID
		if s.HeldByAdmin && !hold && !byAdmin {
			return no(errs.Permission, "an administrator holds job %d, and only an administrator can release it", c.Job)
		}
		if s.Held != hold || hold && byAdmin {
			s.Hold(hold)
			s.HeldByAdmin = hold && byAdmin
			t.saveSubmission(s)
		}
	}
	return done
}

func (t *txn) cancel(s *submission, tasks queuestate.Ranges, why string, named ids.Job) Refusal {
	changed, err := s.Drop(tasks, why)
	if err != nil {
		return refusalOf(err)
	}
	active := t.tasksOf(s, tasks)
	if !changed && len(active) == 0 {
		return no(errs.NotFound, "the selected tasks of job %d have already ended", named)
	}
	for i := range active {
		if a, was := &active[i], active[i].Record; a.MayRun() {
			t.order(s, a, queuestate.Stop, why)
		} else {
			t.storeEffect(s, a, &was, a.Abandon(&s.Submission, queuestate.Cancelled, why, t.count.Time))
			changed = true
		}
	}
	if changed {
		t.saveSubmission(s)
	}
	return done
}

// tasksOf returns the active tasks among a nonempty set of a submission's task numbers.
func (t *txn) tasksOf(s *submission, tasks queuestate.Ranges) []queuestate.Active {
	all := t.tasks(s.JobOf(tasks[0].First), s.JobOf(tasks[len(tasks)-1].Last))
	return slices.DeleteFunc(all, func(a queuestate.Active) bool {
		task, _ := s.TaskOf(a.Job)
		return !tasks.Has(task)
	})
}

// queueAct describes a queue command for the audit log, like act.
func (t *txn) queueAct(c *queuestate.Command) (what, on string, admin bool) {
	var job ids.Job
	var by uint32
	switch ch := c.Change; {
	case ch != nil && ch.Op >= queuestate.OpHold && ch.Op <= queuestate.OpRequeue:
		what, job, by = word(int(ch.Op), "", "hold job", "release job", "cancel job", "requeue job"), ch.Job, ch.By
	case c.Update != nil && t.hasExtendedQueue():
		what, job, by = "update job", c.Update.Job, c.Update.By
	default:
		return "change queue", "", false
	}
	if by != 0 {
		return what, jobKey(job) + " for uid " + strconv.FormatUint(uint64(by), 10), false
	}
	s := t.submission(job)
	return what, jobKey(job), s != nil && s.UID != 0
}
