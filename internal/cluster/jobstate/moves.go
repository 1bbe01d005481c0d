package jobstate

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Movable is the user's choice whether Unum may migrate a job automatically. The zero value leaves that to the
// cluster's settings.
type Movable uint8

// The choices.
const (
	MovableYes Movable = 1
	MovableNo  Movable = 2
)

// MovableIf returns the choice of the option --movable.
func MovableIf(yes bool) Movable {
	if yes {
		return MovableYes
	}
	return MovableNo
}

// AskedToStay is the reason why a job with MovableNo does not move.
const AskedToStay = "it was started with --movable=no"

// MaxMigrations bounds the migrations that the cluster state keeps of one job. The oldest are dropped.
const MaxMigrations = 32

// Migration is one move of a job.
type Migration struct {
	Number uint64   `cbor:"1,keyasint"` // among all moves of the job, from 1
	From   ids.Node `cbor:"2,keyasint"`
	To     ids.Node `cbor:"3,keyasint"`
	Time   int64    `cbor:"4,keyasint"`           // Unix nanoseconds
	Why    string   `cbor:"5,keyasint,omitempty"` // the reason, and then any warnings
}

// claimBits is the number of low bits in which a target's offer to return a job may differ from the offer that brought it.
const claimBits = 3

// RecordMigration adds to j.Migrations the move that has turned the record was into j, if there was one.
func (j *Job) RecordMigration(was *Job, now int64) {
	if j.Moves <= was.Moves {
		return
	}
	m := Migration{Number: j.Moves, From: was.Node, To: j.Node, Time: now, Why: j.WhyMoved()}
	if j.Move>>claimBits == was.Move>>claimBits { // the source has taken the job back
		m.Why = "the job could not resume there"
	}
	j.Migrations = append(slices.Clone(was.Migrations[max(len(was.Migrations)+1-MaxMigrations, 0):]), m)
}

// WhyMoved returns the reason for the move that brought the job to its node, followed by any warnings.
func (j *Job) WhyMoved() string {
	_, why, _ := strings.Cut(j.Came, ": ")
	return why
}

// DescribeMigrations returns a sentence for each move of the job with that name.
func DescribeMigrations(job string, moves []Migration) string {
	var b strings.Builder
	if len(moves) > 0 && moves[0].Number > 1 {
		fmt.Fprintf(&b, "job %s has moved %d times; only the last %d are kept.\n", job, moves[len(moves)-1].Number, len(moves))
	}
	for _, m := range moves {
		fmt.Fprintf(&b, "job %s has moved to %v at %s; it came from node %v: %s.\n", job, m.To, time.Unix(0, m.Time).Format("2006-01-02 15:04:05 MST"), m.From, m.Why)
	}
	return b.String()
}
