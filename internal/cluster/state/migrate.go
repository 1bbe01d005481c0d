package state

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// A job that moves changes its node in one entry of the log:
//
//	running k on n2 ──n2 offers──► running k on n2, offered to n3 ──n3 takes──► running k+1 on n3
//	       ▲                                    │
//	       └───── n2 takes the offer back ──────┘
//
// Whichever of the last two comes first stands, and the other is refused. So a node
// that does not know what became of its offer takes it back, and the answer tells it.

// Offer says that the job's node lets another one take it. One to no node takes an offer back, as
// any report without one does, but of a job that the record has only.
type Offer struct {
	To   ids.Node `cbor:"1,keyasint"`
	Move uint64   `cbor:"2,keyasint"` // drawn by who offers, never 0: an offer that was taken back is not the next one
}

// move judges what a report says of moves, given what the record has. taken: it is that of
// the node that takes the job, and has nothing more to pass.
func (j *Job) move(was *Job, from ids.Node) (taken bool, r Refusal) {
	back := j.Offer != nil && j.Offer.To == 0
	if back && was.ID == 0 { // it has ended elsewhere, long ago
		return false, no(errs.Stale, "job %d is forgotten", j.ID)
	}
	if back || j.State != JobRunning || j.Node != from {
		j.Offer = nil
	}
	j.Moves = was.Moves
	switch same := j.Incarnation == was.Incarnation; {
	case j.Move == 0 && same: // of who does not know how it came there
		j.Move, j.Came = was.Move, was.Came
	case j.Move == 0, same && j.Move == was.Move, was.ID == 0 && j.State.Finished():
	case j.Incarnation == was.Incarnation+1 && j.State == JobRunning && j.Node == from &&
		was.Offer != nil && *was.Offer == Offer{j.Node, j.Move}:
		j.Moves++
		j.Restart, j.Before, j.Past = was.Restart, nil, was.Past
		return true, done
	default:
		return false, no(errs.Stale, "job %d is not offered to %v", j.ID, j.Node)
	}
	return false, done
}
