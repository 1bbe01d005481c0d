package jobstate

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// State is the state of a job's current incarnation.
//
//	Pending ──placed──► Waiting ──started──► Running ──► Exited, Killed or Lost
//	                       ▲                    │
//	                       └──── node lost ─────┘ (restartable jobs; next incarnation)
//
// A job that is not queued begins as Running.
type State uint8

// The states. The numbers are used between nodes, on disk and in the control API.
const (
	Running State = 1 // started and not known to have ended
	Lost    State = 2 // its node died or is silent, so the outcome is unknown and the output may be incomplete
	Exited  State = 3 // the program ended, by itself or by a signal; Code and Signal say how
	Killed  State = 4 // Unum ended it: its lease expired, it timed out, its caller left or it was cancelled
	Waiting State = 5 // due to start on Node, or on a node still to be chosen after its last one was lost
	Pending State = 6 // in a queue and without a node; the cluster state stores no record for such a job
)

var stateNames = [...]string{Running: "running", Lost: "lost", Exited: "exited", Killed: "killed", Waiting: "waiting", Pending: "pending"}

// String returns the name shown to users.
func (s State) String() string {
	if s == 0 || int(s) >= len(stateNames) {
		return "unknown"
	}
	return stateNames[s]
}

// Finished reports whether the job neither runs nor is going to.
func (s State) Finished() bool { return s != Pending && s != Waiting && s != Running }

// observed reports whether s is an end that a node saw. Lost is only a presumption.
func (s State) observed() bool { return s == Exited || s == Killed }

// progress orders the states of one incarnation.
func (s State) progress() int {
	switch s {
	case Pending:
		return -1
	case Running:
		return 1
	case Lost:
		return 2
	case Exited, Killed:
		return 3
	}
	return 0
}

// Supersedes reports whether j is newer than old, which describes the same job: it has a later
// incarnation, or a later state of the same one.
func (j *Job) Supersedes(old *Job) bool {
	if j.Incarnation != old.Incarnation {
		return j.Incarnation > old.Incarnation
	}
	return j.State.progress() > old.State.progress()
}

// Refusal says why a report was not applied.
type Refusal struct {
	Class errs.Class
	Why   string
}

func stale(format string, args ...any) *Refusal {
	return &Refusal{errs.Stale, fmt.Sprintf(format, args...)}
}

// Apply applies a report from a node to j, which is the zero Job if the job is not recorded yet. It
// leaves j unchanged if it refuses the report, or if the report repeats the recorded end. The caller
// checks permissions and sizes, stores report.Spec.Again and sets FinishedAt.
func (j *Job) Apply(report Job, from ids.Node) (changed bool, no *Refusal) {
	next, was := &report, j
	hasLaunch := len(next.Spec.Again) > 0
	next.Spec.Again, next.FinishedAt = nil, was.FinishedAt
	migrated, no := next.migrate(was, from)
	if !migrated && no == nil {
		no = next.schedule(was, hasLaunch)
	}
	switch {
	case no != nil:
		return false, no
	case was.ID == 0:
	case next.Incarnation < was.Incarnation:
		return false, stale("job %d has had incarnation %d, this is %d", next.ID, was.Incarnation, next.Incarnation)
	case next.Incarnation == was.Incarnation && was.State.Finished():
		if bytes.Equal(wire.MustMarshal(next.stored()), wire.MustMarshal(was.stored())) {
			return false, nil
		}
		if !next.Supersedes(was) {
			return false, stale("job %d is %s already", next.ID, was.State)
		}
	case next.Incarnation > was.Incarnation && was.State.observed():
		return false, stale("job %d is %s, it does not live again", next.ID, was.State)
	}
	*j = *next
	return true, nil
}

// migrate applies the rules of migration to the report j. It reports whether j accepts an offer.
//
//	running k on n2 ──n2 offers──► running k on n2, offered to n3 ──n3 accepts──► running k+1 on n3
//	       ▲                                    │
//	       └─────────── n2 withdraws ───────────┘
//
// The first of acceptance and withdrawal wins, and the other is refused. A node that does not know the
// outcome of its offer therefore withdraws it and learns the outcome from the answer.
func (j *Job) migrate(was *Job, from ids.Node) (accepts bool, no *Refusal) {
	withdraws := j.Offer != nil && j.Offer.To == 0
	if withdraws && was.ID == 0 { // it finished elsewhere long ago
		return false, stale("job %d is forgotten", j.ID)
	}
	if withdraws || j.State != Running || j.Node != from {
		j.Offer = nil
	}
	j.Moves, j.Migrations = was.Moves, was.Migrations
	switch same := j.Incarnation == was.Incarnation; {
	case j.Move == 0 && same: // the reporter does not know how the job reached its node
		j.Move, j.Came = was.Move, was.Came
	case j.Move == 0, same && j.Move == was.Move, was.ID == 0 && j.State.Finished():
	case j.Incarnation == was.Incarnation+1 && j.State == Running && j.Node == from &&
		was.Offer != nil && *was.Offer == Offer{j.Node, j.Move}:
		j.Moves++
		j.Spec.Restart, j.Before, j.Past = was.Spec.Restart, nil, was.Past
		return true, nil
	default:
		return false, stale("job %d is not offered to %v", j.ID, j.Node)
	}
	return false, nil
}

// schedule applies the rules of queueing and restarting to the report j.
//
//	running k on n2 ──lost──► waiting k+1, no node ──placed──► waiting k+1 on n3 ──started──► running k+1 on n3
//	                              ▲                                │                              │
//	                              └────────────── lost ────────────┴──────────────────────────────┘
//
// The first report that an incarnation is lost creates the next, and later reports about the old one
// are refused. The chosen node waits until the incarnations on the nodes in Before must have ended,
// reports Running, and only then starts the program.
func (j *Job) schedule(was *Job, hasLaunch bool) *Refusal {
	j.Before, j.Past = nil, was.Past
	if was.ID == 0 {
		switch {
		case j.State == Pending && (j.Node != 0 || !hasLaunch):
			return &Refusal{errs.Invalid, fmt.Sprintf("pending job %d needs a launch specification and no node", j.ID)}
		case j.State == Waiting, j.Spec.Restart && !j.State.Finished() && !hasLaunch:
			return &Refusal{errs.Invalid, fmt.Sprintf("job %d is to run again, and nothing says how", j.ID)}
		}
		return nil
	}
	j.Spec.Restart = was.Spec.Restart
	if j.State == Pending {
		return stale("job %d is %s already", j.ID, was.State)
	}
	if was.State.Finished() || was.State == Running && !was.Spec.Restart {
		if j.State == Waiting {
			return stale("job %d is %s, it does not run again", j.ID, was.State)
		}
		return nil
	}
	placed := was.State == Running || was.Node != 0
	switch {
	case j.Incarnation != was.Incarnation:
		return stale("job %d is in incarnation %d, this is %d", j.ID, was.Incarnation, j.Incarnation)
	case placed && j.Node != was.Node:
		return stale("incarnation %d of job %d is %v's", was.Incarnation, j.ID, was.Node)
	case !placed && (j.State != Waiting || j.Node == 0) && j.State != Killed, placed && j.State == Waiting:
		return stale("job %d is %s already", j.ID, was.State)
	}
	switch {
	case j.State == Waiting:
		j.Before = was.Before
	case j.State == Lost && j.Spec.Restart:
		j.Incarnation++
		j.State, j.Past, j.Text = Waiting, j.Text, ""
		j.Before = slices.Clone(was.Before)
		if !slices.Contains(j.Before, was.Node) {
			j.Before = append(j.Before, was.Node)
		}
		j.Node, j.Receipt, j.End, j.CPU, j.Differs = 0, nil, 0, 0, ""
		j.Move, j.Came, j.Steps = 0, "", nil
	}
	return nil
}
