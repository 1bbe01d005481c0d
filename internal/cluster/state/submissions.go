package state

import (
	"cmp"
	"crypto/sha256"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Limits on the bytes of unfinished submissions with their launch specifications.
const (
	MaxQueueBytes     = 1 << 30   // bytes in all
	MaxUserQueueBytes = 256 << 20 // bytes of one user
)

// submission is a stored submission, finished or not. Its key has its last job ID, so that one seek finds it from any
// of its IDs.
type submission struct {
	queuestate.Submission `cbor:"1,keyasint"`

	Launch      [sha256.Size]byte `cbor:"2,keyasint"`           // hash of its launch specification
	Size        int64             `cbor:"3,keyasint"`           // its bytes, as counted in Open or in History
	RecordBytes int64             `cbor:"4,keyasint,omitempty"` // of its records
	Expired     bool              `cbor:"5,keyasint,omitempty"` // it has left the history, and stays only for its dependents
}

// sharing counts the unfinished submissions of one user that have the same launch specification.
type sharing struct {
	Users int64 `cbor:"1,keyasint"`
	Bytes int64 `cbor:"2,keyasint"`
}

// submission returns the submission to which a job ID belongs, or nil.
func (s *store) submission(id ids.Job) (found *submission) {
	s.Scan(s.Key(tagSubmission, uint64(id)), kv.After(s.Key(tagSubmission)), func(k, v []byte) bool {
		var sub submission
		if s.Decode(k, v, &sub); sub.ID <= id {
			found = &sub
		}
		return false
	})
	return found
}

// launchKey returns a submission's key under tagLaunch or tagSharing.
func (s *store) launchKey(tag byte, sub *submission) []byte {
	return append(s.Key(tag, uint64(sub.UID)), sub.Launch[:]...)
}

// repeatKey returns the key by which a repetition of the submission is recognized, or nil if it has no token.
func (s *store) repeatKey(sub *queuestate.Submission) []byte {
	if sub.Token == [len(sub.Token)]byte{} {
		return nil
	}
	return append(s.Key(tagRepeat, uint64(sub.UID)), sub.Token[:]...)
}

func (t *txn) submit(c *queuestate.Submit, restored bool) (id ids.Job, r Refusal) {
	s := &submission{Submission: c.Submission, Launch: sha256.Sum256(c.Launch)}
	if t.count.Rules < moveRules {
		s.Request.Movable = 0
	}
	repeat := t.repeatKey(&s.Submission)
	if repeat != nil && t.Load(repeat, &id) {
		return id, done
	}
	if len(c.Launch) > MaxAgain {
		return 0, no(errs.TooLarge, "the job's arguments and environment have %d bytes, and the limit is %d", len(c.Launch), MaxAgain)
	}
	if r := t.checkDependencies(s.Request.After); r.refused() {
		return 0, r
	}
	if r := t.checkEpoch(c.Epoch); s.Promise != nil && r.refused() {
		return 0, r
	}
	s.Home = cmp.Or(s.Home, t.rights.who.Node)
	s.Accept(t.count.NextJob, t.learned(s).max(), t.count.Time)
	if restored {
		s.Resume(&c.Submission)
	}
	s.Size = int64(len(wire.MustMarshal(s)))

	var shared sharing
	bytes := s.Size
	if !t.Load(t.launchKey(tagSharing, s), &shared) {
		shared.Bytes = int64(len(c.Launch))
		bytes += shared.Bytes
	}
	if r := t.checkRoom(s.UID, bytes); r.refused() {
		return 0, r
	}

	t.countOpen(s.UID, 1, bytes)
	if shared.Users++; shared.Users == 1 {
		t.set(t.launchKey(tagLaunch, s), c.Launch)
	}
	t.save(t.launchKey(tagSharing, s), shared)
	if repeat != nil {
		t.save(repeat, s.ID)
	}
	if s.Promise != nil {
		t.count.Queue.Epoch++
	}
	t.count.NextJob = s.LastJob() + 1
	t.set(t.Key(tagOpen, uint64(s.LastJob())), nil)
	t.pinDependencies(s, 1)
	t.saveSubmission(s)
	return s.ID, done
}

func (t *txn) checkDependencies(after []queuestate.Dependency) Refusal {
	for _, d := range after {
		if d.Job == 0 || d.Job >= t.count.NextJob {
			return no(errs.NotFound, "the job depends on job %d, which does not exist", d.Job)
		}
	}
	return done
}

// update changes a submission, and the time limit of its active tasks.
func (t *txn) update(u *queuestate.Update) Refusal {
	was, r := t.changeable(u.Job, u.By)
	if r.refused() {
		return r
	}
	s, tasks := *was, t.tasks(was.JobOf(0), was.LastJob())
	if (u.Time != nil || u.NoRestart != nil) && slices.ContainsFunc(tasks, func(a queuestate.Active) bool { return a.Away != nil }) {
		return no(errs.Busy, "job %d keeps its time limit and restarts while it runs at another site", u.Job)
	}
	var err error
	if s.Submission, err = was.Updating(u, slices.ContainsFunc(tasks, func(a queuestate.Active) bool { return !a.Placed() })); err != nil {
		return refusalOf(err)
	}
	if r := t.checkDependencies(s.Request.After); r.refused() {
		return r
	}
	growth := int64(len(wire.MustMarshal(s.Submission)) - len(wire.MustMarshal(was.Submission)))
	var user Footprint
	t.Load(t.Key(tagUserOpen, uint64(s.UID)), &user)
	if growth > 0 && (user.Bytes+growth > MaxUserQueueBytes || t.count.Queue.Open.Bytes+growth > MaxQueueBytes) {
		return no(errs.NoSpace, "the unfinished submissions take as many bytes as they may")
	}
	s.Size, s.Updated = s.Size+growth, t.count.Queue.Epoch+1
	t.countOpen(s.UID, 0, growth)
	if u.After != nil { // in this order, so that a job on both lists is not forgotten
		t.pinDependencies(&s, 1)
		t.pinDependencies(was, -1)
	}
	if u.Time != nil {
		for i := range tasks {
			tasks[i].Limit = cmp.Or(*u.Time, queuestate.Unlimited)
			t.saveTask(&tasks[i].Task)
		}
	}
	t.saveSubmission(&s)
	return done
}

// checkRoom checks that the queue can take another submission of a user.
func (t *txn) checkRoom(uid uint32, bytes int64) Refusal {
	var user Footprint
	t.Load(t.Key(tagUserOpen, uint64(uid)), &user)
	switch all := t.count.Queue.Open; {
	case user.Count >= queuestate.MaxPerUser:
		return no(errs.NoSpace, "you have %d unfinished submissions, which is the limit for one user; an array counts as one", user.Count)
	case all.Count >= queuestate.MaxSubmissions:
		return no(errs.NoSpace, "the queue is full: it has %d unfinished submissions; an array counts as one", all.Count)
	case user.Bytes+bytes > MaxUserQueueBytes:
		return no(errs.NoSpace, "your unfinished submissions and their environments take %d MiB, which is the limit for one user; an array stores them once", MaxUserQueueBytes>>20)
	case all.Bytes+bytes > MaxQueueBytes:
		return no(errs.NoSpace, "the queue is full: its submissions and their environments take %d MiB", MaxQueueBytes>>20)
	}
	return done
}

// countOpen adds to the footprint of unfinished submissions, of one user and in all.
func (t *txn) countOpen(uid uint32, count, bytes int64) {
	t.count.Queue.Open.add(count, bytes)
	var user Footprint
	key := t.Key(tagUserOpen, uint64(uid))
	t.Load(key, &user)
	if user.add(count, bytes); user.Count == 0 {
		t.delete(key)
	} else {
		t.save(key, user)
	}
}

// saveSubmission stores a submission that was unfinished, and moves it to the history if it has finished.
func (t *txn) saveSubmission(s *submission) {
	if len(s.Pending) == 0 && s.Begun == 0 && t.hasExtendedQueue() {
		s.Begun = t.count.Time
	}
	if s.Finished() {
		t.mailSummary(s)
		t.release(s)
		t.addHistory(s)
	}
	t.save(t.Key(tagSubmission, uint64(s.LastJob())), s)
	t.queueEvent(jobKey(s.ID), s.Finished())
}

// release frees what only an unfinished submission needs.
func (t *txn) release(s *submission) {
	var shared sharing
	bytes, key := s.Size, t.launchKey(tagSharing, s)
	t.mustLoad(key, &shared)
	if shared.Users--; shared.Users == 0 {
		bytes += shared.Bytes
		t.delete(key)
		t.delete(t.launchKey(tagLaunch, s))
	} else {
		t.save(key, shared)
	}
	t.countOpen(s.UID, -1, -bytes)
	t.delete(t.Key(tagOpen, uint64(s.LastJob())))
	t.pinDependencies(s, -1)
}

// pinDependencies adds to the number of dependents of each job or array that s depends on. A submission stays until it
// has none, and so does the outcome of another job, so that the scheduler always learns how it ended.
func (t *txn) pinDependencies(s *submission, delta int64) {
	for _, d := range s.Request.After {
		id, on := d.Job, t.submission(d.Job) // nil: it was not queued, or was forgotten before s came
		if on != nil {
			id = on.ID
		}
		var n int64
		key := t.Key(tagDependents, uint64(id))
		t.Load(key, &n)
		if n += delta; n > 0 {
			t.save(key, n)
			continue
		}
		if t.delete(key); on == nil {
			t.delete(t.Key(tagRecord, uint64(id)))
		} else if on.Expired {
			t.forgetSubmission(on)
		}
	}
}

// keepOutcome precedes the deletion of a finished job's record. If the job was not queued and has dependents, it gets a
// Record with only its outcome.
func (t *txn) keepOutcome(id ids.Job) {
	if t.count.Queue.Open.Count == 0 || !t.Has(t.Key(tagDependents, uint64(id))) || t.submission(id) != nil {
		return
	}
	var j jobstate.Job
	t.mustLoad(t.Key(tagJob, uint64(id)), (*jobstate.Stored)(&j))
	r := queuestate.Record{Job: id, Outcome: queuestate.Failed}
	if j.State == jobstate.Exited && j.ExitCode() == 0 {
		r.Outcome = queuestate.Completed
	}
	t.save(t.Key(tagRecord, uint64(id)), r)
}
