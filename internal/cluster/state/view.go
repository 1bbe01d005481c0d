package state

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// View reads the record. It is as current, as consistent and as safe for
// concurrent use as its reader. Errors are of class NotFound, or Corrupt and IO
// when the state cannot be read.
type View struct{ s store }

// NewView returns a view of space through r, which the caller closes.
func NewView(r pebble.Reader, space Space) View {
	return View{newStore(r, nil, space)}
}

// Info returns the cluster's identity and counters; class NotFound before it is
// founded.
func (v View) Info() (info Info, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.Key(tagInfo), &info) {
		return Info{}, errs.E(errs.NotFound, "read cluster state", "", "the cluster is not founded yet")
	}
	v.s.Load(v.s.Key(tagCounters), &info.Counters)
	return info, nil
}

// Revision returns how many commands have changed something.
func (v View) Revision() (n uint64, err error) {
	defer kv.Catch(&err)
	var c Counters
	v.s.Load(v.s.Key(tagCounters), &c)
	return c.Revision, nil
}

// Members returns all members there ever were, by id.
func (v View) Members() (out []Member, err error) {
	defer kv.Catch(&err)
	return v.s.members(), nil
}

// Member returns one member.
func (v View) Member(id ids.Node) (m Member, err error) {
	defer kv.Catch(&err)
	p := v.s.member(id)
	if p == nil {
		return Member{}, errs.E(errs.NotFound, "member", id.String(), "not in the cluster state")
	}
	return *p, nil
}

// Jobs returns the jobs that are kept, by id.
func (v View) Jobs() (out []jobstate.Job, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagJob)
	v.s.Scan(lo, kv.After(lo), func(k, val []byte) bool {
		var j jobstate.Job
		v.s.Decode(k, val, (*jobstate.Stored)(&j))
		out = append(out, j)
		return true
	})
	return out, nil
}

// Job returns one job.
func (v View) Job(id ids.Job) (j jobstate.Job, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.Key(tagJob, uint64(id)), (*jobstate.Stored)(&j)) {
		return jobstate.Job{}, errs.E(errs.NotFound, "job", "", "no job %d in the cluster state", id)
	}
	return j, nil
}

// Waiting returns the jobs that are to run again and do not yet, with what starts them. It omits
// the tasks of the queue.
func (v View) Waiting() (out []jobstate.Job, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagWaiting)
	v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		id := number(k, 0)
		var j jobstate.Job
		if v.s.Load(v.s.Key(tagJob, id), (*jobstate.Stored)(&j)) {
			j.Spec.Again, _ = v.s.Get(v.s.Key(tagAgain, id))
			out = append(out, j)
		}
		return true
	})
	return out, nil
}

// Again returns the launch specification of an unfinished job outside the queue, or nil if it cannot restart.
func (v View) Again(id ids.Job) (launch []byte, err error) {
	defer kv.Catch(&err)
	launch, _ = v.s.Get(v.s.Key(tagAgain, uint64(id)))
	return launch, nil
}

// Restartable calls f with the launch specification of each unfinished job that can restart. f must not keep it.
func (v View) Restartable(f func(job uint64, launch []byte)) (err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagAgain)
	v.s.Scan(lo, kv.After(lo), func(k, launch []byte) bool { f(number(k, 0), launch); return true })
	return nil
}

// Tokens returns the tokens that exist, expired and used-up ones included.
func (v View) Tokens() (out []Token, err error) {
	defer kv.Catch(&err)
	return v.s.tokens(), nil
}
