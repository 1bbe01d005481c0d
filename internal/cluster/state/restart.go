package state

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
)

// A job with Restart runs again where its node is lost:
//
//	running k on n2 ──lost──► waiting k+1, no node ──placed──► waiting k+1 on n3 ──started──► running k+1 on n3
//	                              ▲                                │                              │
//	                              └────────────── lost ────────────┴──────────────────────────────┘
//
// Whoever says first that an incarnation is lost makes the next one; what is said of
// an incarnation that is over is refused. The node that is to start one does so when
// those on the nodes in Before are surely over, and says first that it runs.

// follow makes of a report about a job what the record is to keep, given what it has:
// was, whose ID is 0 if it has nothing. launch says whether the report brings what
// starts it. Of jobs that do not run again, and of ended ones, all is kept as it is.
func (j *Job) follow(was *Job, launch bool) Refusal {
	j.Before, j.Past = nil, was.Past
	if was.ID == 0 {
		if j.State == JobWaiting || j.Restart && !j.State.Finished() && !launch {
			return no(errs.Invalid, "job %d is to run again, and nothing says how", j.ID)
		}
		return done
	}
	j.Restart = was.Restart
	if !was.Restart || was.State.Finished() {
		if j.State == JobWaiting {
			return no(errs.Stale, "job %d is %s, it does not run again", j.ID, was.State)
		}
		return done
	}
	placed := was.State == JobRunning || was.Node != 0
	switch {
	case j.Incarnation != was.Incarnation:
		return no(errs.Stale, "job %d is in incarnation %d, this is %d", j.ID, was.Incarnation, j.Incarnation)
	case placed && j.Node != was.Node:
		return no(errs.Stale, "incarnation %d of job %d is %v's", was.Incarnation, j.ID, was.Node)
	case !placed && (j.State != JobWaiting || j.Node == 0) && j.State != JobKilled, placed && j.State == JobWaiting:
		return no(errs.Stale, "job %d is %s already", j.ID, was.State)
	}
	switch j.State {
	case JobWaiting:
		j.Before = was.Before
	case JobLost:
		j.Incarnation++
		j.State, j.Past, j.Text = JobWaiting, j.Text, ""
		j.Before = slices.Clone(was.Before)
		if !slices.Contains(j.Before, was.Node) {
			j.Before = append(j.Before, was.Node)
		}
		j.Node, j.Receipt, j.Ended, j.CPU, j.Differs = 0, nil, 0, 0, ""
		j.Move, j.Came = 0, ""
	}
	return done
}

// keepAgain keeps what starts a job for as long as that may be wanted, and which jobs
// wait for it.
func (t *txn) keepAgain(j, was *Job, launch []byte) {
	if !j.Restart {
		return
	}
	id := uint64(j.ID)
	switch {
	case j.State.Finished():
		t.delete(t.key(tagAgain, id))
	case was.ID == 0:
		t.set(t.key(tagAgain, id), launch)
	}
	if j.State == JobWaiting {
		t.set(t.key(tagWaiting, id), nil)
	} else if was.State == JobWaiting {
		t.delete(t.key(tagWaiting, id))
	}
}
