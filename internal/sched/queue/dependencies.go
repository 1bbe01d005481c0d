package queue

import (
	"cmp"
	"fmt"
	"sort"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// earlierNamesakes maps each singleton that must wait to the latest earlier submission of its user and name.
func earlierNamesakes(subs []queuestate.Submission) map[ids.Job]ids.Job {
	type name struct {
		uid  uint32
		name string
	}
	latest := map[name]ids.Job{}
	for i := range subs {
		if s := &subs[i]; s.Request.Singleton {
			latest[name{s.UID, s.Name}] = 0
		}
	}
	if len(latest) == 0 {
		return nil
	}
	earlier := map[ids.Job]ids.Job{}
	for i := range subs {
		s := &subs[i]
		if id, wanted := latest[name{s.UID, s.Name}]; wanted {
			if s.Request.Singleton && id != 0 {
				earlier[s.ID] = id
			}
			latest[name{s.UID, s.Name}] = s.ID
		}
	}
	return earlier
}

// end returns how far a job has come, and whether it is known.
func (r *round) end(job ids.Job) (End, bool) {
	subs := r.in.Queue.Submissions
	i := sort.Search(len(subs), func(i int) bool { return subs[i].ID > job }) - 1
	if i >= 0 && subs[i].ID == job {
		return Unfinished, true
	}
	end, known := r.in.Ends[job]
	if !known && i >= 0 {
		_, known = subs[i].TaskOf(job)
	}
	return end, known
}

// verdict is what one dependency says about the pending tasks of a submission. The others wait.
type verdict struct {
	met, dead queuestate.Ranges
	why       string // some are dead, as in "which is unknown"
	at        int64  // when it will be met by itself; 0: unknown
}

func (r *round) judge(s *queuestate.Submission, d queuestate.Dependency, doomed map[ids.Job]bool) verdict {
	end, known := r.end(d.Job)
	var v verdict
	switch {
	case !known:
		return verdict{dead: s.Pending, why: "which is unknown"}
	case d.Job == s.ID:
		return verdict{dead: s.Pending, why: "which is the job itself"}
	case d.When == queuestate.AfterStart:
		if began, has := r.in.Starts[d.Job]; has && (d.Delay == 0 || r.reached(after(began, d.Delay))) {
			v.met = s.Pending
		} else if has {
			v.at = after(began, d.Delay)
		}
	case (d.When == queuestate.AfterOK || d.When == queuestate.AfterCorresponding) && (end == Unsuccessful || doomed[d.Job]):
		v = verdict{dead: s.Pending, why: "which did not succeed"}
	case end == Succeeded && d.When == queuestate.AfterNotOK:
		v = verdict{dead: s.Pending, why: "which had to fail but succeeded"}
	case end != Unfinished:
		v.met = s.Pending
	}
	if a, is := r.in.Arrays[d.Job]; is && d.When == queuestate.AfterCorresponding && len(s.Array) > 0 {
		other := &a.Submission
		// The verdict on the whole array stands for the tasks without a counterpart.
		_, alone := s.Pending.Split(s.Corresponding(other, queuestate.Ranges{{Last: other.Tasks() - 1, Step: 1}}))
		failed := both(s.Pending, s.Corresponding(other, a.Failed))
		v.met, v.dead = either(both(v.met, alone), both(s.Pending, s.Corresponding(other, a.Completed))), either(both(v.dead, alone), failed)
		if len(failed) > 0 {
			v.why = "whose task with the same index did not succeed"
		}
	}
	return v
}

func both(a, b queuestate.Ranges) queuestate.Ranges {
	if len(b) == 0 {
		return nil
	}
	in, _ := a.Split(b)
	return in
}

func either(a, b queuestate.Ranges) queuestate.Ranges {
	if len(b) == 0 {
		return a
	}
	return a.Union(b)
}

// eligible returns the submission with only those pending tasks that wait for no other job, or nil if there are none. It
// fails the tasks that would wait for ever. If that is all of them, it adds the submission to doomed, so that a chain of
// dependencies does not take a round for each job.
func (r *round) eligible(s *queuestate.Submission, namesake ids.Job, doomed map[ids.Job]bool) *queuestate.Submission {
	q := &s.Request
	if len(q.After) == 0 && namesake == 0 {
		return s
	}
	var ready, dead queuestate.Ranges
	switch {
	case q.AnyOf && q.Singleton && namesake == 0:
		return s
	case q.AnyOf && !q.Singleton:
		dead = s.Pending
	case !q.AnyOf && namesake == 0:
		ready = s.Pending
	}
	var why string
	var first queuestate.Dependency // of those that are open
	var open int
	var at int64
	for _, d := range q.After {
		v := r.judge(s, d, doomed)
		if q.AnyOf {
			ready, dead = either(ready, v.met), both(dead, v.dead)
		} else {
			ready, dead = both(ready, v.met), either(dead, v.dead)
		}
		if len(v.dead) > 0 && why == "" {
			why = fmt.Sprintf("it depends on job %d, %s", d.Job, v.why)
		}
		if v.met.Count()+v.dead.Count() < s.Pending.Count() {
			if open++; open == 1 {
				first, at = d, v.at
			}
		}
	}
	if len(dead) > 0 && r.failTasks(s, dead, why) {
		doomed[s.ID] = true
		return nil
	}
	if ready.Count() == s.Pending.Count() {
		return s
	} else if len(ready) > 0 {
		part := *s
		part.Pending = ready
		return &part
	}
	if r.released(&candidate{sub: s, left: 1}) {
		r.note(s.ID, func() Reason { return r.awaiting(q, first, open, at, namesake) })
	}
	return nil
}

// failTasks fails some pending tasks, and reports whether it has failed all.
func (r *round) failTasks(s *queuestate.Submission, dead queuestate.Ranges, why string) (all bool) {
	switch {
	case dead.Count() == s.Pending.Count():
	case len(s.Pending)+len(s.Dropped)+2*len(dead) > queuestate.MaxFragments-queuestate.MaxDecision:
		why = "its dependencies have failed for too many scattered tasks; " + why
	default:
		r.drop(queuestate.Failure{Job: s.ID, Why: why, Tasks: dead[:min(len(dead), queuestate.MaxRanges)]})
		return false
	}
	r.fail(s.ID, Dependency, why)
	return true
}

// awaiting describes the open dependencies. The first is met at a time, if that is not 0.
func (r *round) awaiting(q *queuestate.Request, first queuestate.Dependency, open int, at int64, namesake ids.Job) Reason {
	text := fmt.Sprintf("waits for job %d", cmp.Or(first.Job, namesake))
	switch {
	case open == 0:
		text += ", which has the same name"
	case at != 0:
		text = fmt.Sprintf("waits another %s after the start of job %d", spanText(at-r.now), first.Job)
	case first.When == queuestate.AfterStart:
		text = fmt.Sprintf("waits for the start of job %d", first.Job)
	}
	if open > 1 && q.AnyOf {
		text += fmt.Sprintf(" or one of %d more", open-1)
	} else if open > 1 {
		text += fmt.Sprintf(" and %d more", open-1)
	}
	return Reason{Code: Dependency, Text: text}
}
