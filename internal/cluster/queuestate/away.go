package queuestate

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// A task runs at another site in two phases. That site first queues a held copy, and releases it only after Away.Job has recorded the copy
// here. From then on the task waits for that site's word, however long that takes, so it never has two live runs.

// AnySite, in Request.Sites, stands for all linked sites.
const AnySite = "any"

// MayVisit reports whether the job's user has allowed a site.
func (r *Request) MayVisit(site string) bool {
	return slices.Contains(r.Sites, AnySite) || slices.Contains(r.Sites, site)
}

// Visitor says whose job a submission is a copy of.
type Visitor struct {
	Link ids.Link `cbor:"1,keyasint"`
	Job  ids.Job  `cbor:"2,keyasint"`
	User string   `cbor:"3,keyasint"` // at that site
}

// Away says which site has a task.
type Away struct {
	Link    ids.Link `cbor:"1,keyasint"`
	Site    string   `cbor:"2,keyasint"`
	Job     ids.Job  `cbor:"3,keyasint,omitempty"` // the copy; 0: none can run
	Running bool     `cbor:"4,keyasint,omitempty"`
}

// MayRun reports whether a node or another site may be running the task.
func (t *Task) MayRun() bool { return t.Placed() || t.Away != nil && t.Away.Job != 0 }

// Departure reserves a task that waits for a site.
type Departure struct {
	Job  ids.Job  `cbor:"1,keyasint"`
	Link ids.Link `cbor:"2,keyasint"`
	Site string   `cbor:"3,keyasint"`
}

// Depart is Place for a Departure.
func (a *Active) Depart(s *Submission, d Departure, now int64) bool {
	if !s.Request.MayVisit(d.Site) || !a.take(s, d.Job, now) {
		return false
	}
	a.Away, a.Changed, a.Record.Start = &Away{Link: d.Link, Site: d.Site}, now, now
	return true
}

// News says what has become of a task that is away. It applies only while the task has Was.
type News struct {
	Job     ids.Job   `cbor:"1,keyasint"`
	Was     Away      `cbor:"2,keyasint"`
	Copy    ids.Job   `cbor:"3,keyasint,omitempty"` // becomes Away.Job
	Running bool      `cbor:"4,keyasint,omitempty"`
	End     *VisitEnd `cbor:"5,keyasint,omitempty"`
}

// VisitEnd is the end of a copy, as in a Record. Its values come from the other site.
type VisitEnd struct {
	Outcome Outcome `cbor:"1,keyasint,omitempty"` // 0: the site gives the task back
	Code    uint8   `cbor:"2,keyasint,omitempty"`
	Signal  uint8   `cbor:"3,keyasint,omitempty"`
	Text    string  `cbor:"4,keyasint,omitempty"`
	Ran     int64   `cbor:"5,keyasint,omitempty"`
	CPU     int64   `cbor:"6,keyasint,omitempty"`
	Peak    int64   `cbor:"7,keyasint,omitempty"`
	Starts  uint8   `cbor:"8,keyasint,omitempty"`
}

// Hear applies News, and reports whether they apply.
func (a *Active) Hear(s *Submission, n *News, now int64) (e Effect, applies bool) {
	if a.Away == nil || *a.Away != n.Was {
		return e, false
	}
	away := *a.Away
	if n.End == nil {
		away.Job, away.Running = cmp.Or(away.Job, n.Copy), n.Running
		a.Away = &away
		return e, true
	}
	ran := max(min(n.End.Ran, now-a.Changed), 0)
	a.Away, a.Starts, a.Earlier, a.Changed = nil, a.Starts+uint32(n.End.Starts), addTimes(a.Earlier, ran), now
	end, outcome := a.Record, n.End.Outcome
	end.State, end.Code, end.Signal, end.Text = jobstate.Exited, int(n.End.Code), int(n.End.Signal), n.End.Text
	end.CPU, end.Peak = max(n.End.CPU, 0), max(n.End.Peak, 0)
	switch {
	case a.Want == Stop:
		outcome, end.Text = Cancelled, a.Why
	case outcome >= NodeFailed: // it may still run
		outcome = NodeFailed
	case outcome == 0, outcome == Cancelled, a.Want == Requeue:
		outcome = 0
	case outcome == Failed && a.Failures < s.Request.Retries:
		outcome, a.Failures = 0, a.Failures+1
	case outcome == Failed && end.ExitCode() == 0, outcome == Completed && end.ExitCode() != 0:
		outcome, end.State = Failed, jobstate.Killed
	}
	if a.Want, a.Why = Run, ""; outcome != 0 {
		a.Record.State, a.Record.Before = jobstate.Running, nil // only a job that runs can exit
		learned := s.Learned
		e = a.finish(s, end, outcome, now)
		e.Record.Away, e.Record.Each, e.Used, s.Learned = &away, s.Request.Each, Learned{}, learned // a site's figures must not steer placement
	}
	e.Charge = Charge{From: now - ran, To: now, Each: s.Request.Each, Nodes: 1}
	return e, true
}
