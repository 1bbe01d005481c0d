package state

import (
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// ReportedArgv is how many bytes of a command line Report keeps. That is enough to recognize the
// command, and keeps a job far below MaxCommand.
const ReportedArgv = 64 << 10

// outageRules is the rule version that records a job's patience and the time of its last checkpoint.
const outageRules = 2

// Report returns the command that reports jobs. It truncates fields that exceed their limits, because
// recording the job's state matters more than a complete text.
func Report(jobs ...jobstate.Job) Command {
	jobs = slices.Clone(jobs)
	for i := range jobs {
		j := &jobs[i]
		j.Spec.Argv = jobstate.CutArgv(j.Spec.Argv, ReportedArgv)
		j.Spec.Cwd = Cut(j.Spec.Cwd, MaxPath)
		for _, text := range []*string{&j.Spec.Name, &j.Text, &j.Differs, &j.Declined} {
			*text = Cut(*text, MaxText)
		}
		j.Came = cutClauses(j.Came, MaxText)
		if len(j.Receipt) > MaxReceipt { // a partial receipt is useless
			j.Receipt = nil
		}
		if j.Local.Queued { // its submission has the launch specification
			j.Spec.Again = nil
		}
		j.Past, j.Before, j.Moves, j.Migrations, j.FinishedAt = "", nil, 0, nil, 0 // the state machine sets these
	}
	return Command{PutJobs: jobs}
}

// Cut returns at most the first n bytes of s, without splitting a character.
func Cut[T string | []byte](s T, n int) T {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

// cutClauses shortens a text to n bytes, including a mark that says so. It keeps whole clauses, unless that would drop
// more than two thirds.
func cutClauses(s string, n int) string {
	const mark = " [...]"
	if len(s) <= n {
		return s
	}
	s = Cut(s, n-len(mark))
	if end := max(strings.LastIndex(s, "; "), strings.LastIndex(s, ": ")); end > n/3 {
		s = s[:end]
	}
	return s + mark
}

func (t *txn) grantJobs(n uint32) (ids.Job, Refusal) {
	if n > MaxGrant {
		return 0, no(errs.TooLarge, "%d job ids, limit %d", n, MaxGrant)
	}
	t.count.Revision++
	first := t.count.NextJob
	t.count.NextJob += ids.Job(n)
	t.event(KindGrant, strconv.FormatUint(uint64(first), 10), false)
	return first, done
}

func (t *txn) putJobs(jobs []jobstate.Job) ([]Refusal, Refusal) {
	if len(jobs) > MaxPut {
		return nil, no(errs.TooLarge, "%d jobs, limit %d", len(jobs), MaxPut)
	}
	out := make([]Refusal, len(jobs))
	var told [2]bool
	for i := range jobs {
		out[i] = t.putJob(jobs[i])
		out[i].untold(&told)
	}
	return out, done
}

func (t *txn) checkJob(j *jobstate.Job) Refusal {
	argv := 0
	for _, a := range j.Spec.Argv {
		argv += len(a) + 1
	}
	switch {
	case j.ID == 0 || j.ID >= t.count.NextJob:
		return no(errs.Invalid, "job id %d was never given out", j.ID)
	case j.State < jobstate.Running || j.State > jobstate.Waiting:
		return no(errs.Invalid, "job state %d", j.State)
	case len(j.Spec.Again) > MaxAgain:
		return no(errs.TooLarge, "job %d: arguments, environment and the like of %d bytes, limit %d for one that is to run again", j.ID, len(j.Spec.Again), MaxAgain)
	case argv > MaxArgv || len(j.Spec.Cwd) > MaxPath || len(j.Receipt) > MaxReceipt || max(len(j.Spec.User), len(j.Spec.Name), len(j.Text), len(j.Differs), len(j.Declined), len(j.Came)) > MaxText:
		return no(errs.TooLarge, "job %d: argv of %d bytes, directory of %d, receipt of %d, user of %d, name of %d, text of %d; limits %d, %d, %d, and %d for each of the rest",
			j.ID, argv, len(j.Spec.Cwd), len(j.Receipt), len(j.Spec.User), len(j.Spec.Name), len(j.Text), MaxArgv, MaxPath, MaxReceipt, MaxText)
	}
	return done
}

func (t *txn) putJob(report jobstate.Job) Refusal {
	if r := t.checkJob(&report); r.refused() {
		return r
	}
	var was jobstate.Job
	key := t.Key(tagJob, uint64(report.ID))
	old, known := t.Get(key)
	if known {
		t.Decode(key, old, (*jobstate.Stored)(&was))
	}
	if r := t.mayPutJob(&report, &was); r.refused() {
		return r
	}
	if t.count.Rules < outageRules {
		report.Spec.Patience, report.Local.Saved, report.Steps = 0, 0, nil
	}
	if !t.hasQueue() {
		report.Peak, report.Cause = 0, 0 // an older release does not decode them
	} else if a, ok := t.task(report.ID); ok {
		return t.reportTask(&a, report)
	} else if !known && t.submission(report.ID) != nil {
		return no(errs.Stale, "job %d is queued, and has not started or has ended", report.ID)
	}
	launch := report.Spec.Again
	j := was
	if changed, r := j.Apply(report, t.rights.who.Node); r != nil {
		return no(r.Class, "%s", r.Why)
	} else if !changed {
		return done
	}
	if !j.State.Finished() && (!known || was.State.Finished()) && t.count.Unfinished >= MaxUnfinished {
		return no(errs.NoSpace, "%d jobs are unfinished", t.count.Unfinished)
	}
	t.storeJob(&j, &was)
	t.keepAgain(&j, &was, launch)
	if t.hasQueue() {
		t.followClaim(&j)
	}
	return done
}

// storeJob replaces the record was, which is zero for a new job, with j.
func (t *txn) storeJob(j, was *jobstate.Job) {
	if was.ID != 0 {
		t.uncount(was)
	}
	t.count.Revision++
	t.noteInterruption(j, was, j.State == jobstate.Lost)
	if t.count.Rules >= moveRules {
		j.RecordMigration(was, t.count.Time)
	}
	j.FinishedAt = 0
	if j.State.Finished() {
		j.FinishedAt = t.count.Revision
		t.count.Finished++
		t.set(t.Key(tagFinished, j.FinishedAt, uint64(j.ID)), nil)
	} else {
		t.count.Unfinished++
	}
	t.save(t.Key(tagJob, uint64(j.ID)), (*jobstate.Stored)(j))
	if t.count.Finished > MaxFinished {
		t.dropOldest()
	}
}

// keepAgain maintains a restartable job's launch specification and the index of waiting jobs.
func (t *txn) keepAgain(j, was *jobstate.Job, launch []byte) {
	if !j.Spec.Restart {
		return
	}
	id := uint64(j.ID)
	switch {
	case j.State.Finished():
		t.delete(t.Key(tagAgain, id))
	case was.ID == 0:
		t.set(t.Key(tagAgain, id), launch)
	}
	if j.State == jobstate.Waiting {
		t.set(t.Key(tagWaiting, id), nil)
	} else if was.State == jobstate.Waiting {
		t.delete(t.Key(tagWaiting, id))
	}
}

// uncount takes a job out of the counts and of the order of the finished.
func (t *txn) uncount(j *jobstate.Job) {
	if j.State.Finished() {
		t.count.Finished--
		t.delete(t.Key(tagFinished, j.FinishedAt, uint64(j.ID)))
	} else {
		t.count.Unfinished--
	}
}

// dropJob forgets a job that has ended.
func (t *txn) dropJob(id ids.Job) Refusal {
	var was jobstate.Job
	key := t.Key(tagJob, uint64(id))
	old, known := t.Get(key)
	if !known {
		return no(errs.NotFound, "no job %d", id)
	}
	if t.Decode(key, old, (*jobstate.Stored)(&was)); !was.State.Finished() {
		return no(errs.Busy, "job %d is %s", id, was.State)
	}
	t.count.Revision++
	t.uncount(&was)
	t.keepOutcome(id)
	t.delete(key)
	return done
}

func (t *txn) dropOldest() {
	lo := t.Key(tagFinished)
	t.Scan(t.Key(tagFinished, t.cache.firstFinished), kv.After(lo), func(k, _ []byte) bool {
		t.cache.firstFinished = number(k, 0) // the next scan skips the deleted keys
		t.keepOutcome(ids.Job(number(k, 1)))
		t.delete(t.Key(tagJob, number(k, 1)))
		t.delete(append(lo[:len(t.Prefix)+1:len(t.Prefix)+1], k...))
		t.count.Finished--
		return false
	})
}
