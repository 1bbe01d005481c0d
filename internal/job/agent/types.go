package agent

import (
	"bytes"
	"context"
	"net"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

// RPC is what this package uses of the node's endpoint (package rpc).
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req []byte, data []byte) (resp any, respData []byte, err error))
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) (respData []byte, err error)
	HandleStream(service string, h func(ctx context.Context, from ids.Node, c net.Conn))
	Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error)
}

// Demand is what a command asks of a node, for placement and for admission.
type Demand struct {
	UID  uint32     `cbor:"1,keyasint"`
	Argv [][]byte   `cbor:"2,keyasint"`
	Cwd  []byte     `cbor:"3,keyasint"`
	Not  []ids.Node `cbor:"4,keyasint,omitempty"` // not these: they have refused it, or cannot be reached

	CPUs   float64        `cbor:"5,keyasint,omitempty"` // that it will keep busy; 0 is unknown
	Memory uint64         `cbor:"6,keyasint,omitempty"` // bytes that must be free; 0 is unknown
	Labels []jobapi.Label `cbor:"7,keyasint,omitempty"` // that the node must have
	NotOn  []ids.Node     `cbor:"8,keyasint,omitempty"` // nodes that the user has left out

	Processor string `cbor:"9,keyasint,omitempty"` // of a job that has begun: see processor.go
}

// PlaceFunc chooses a node for a command. The receipt is the decision with its
// inputs, opaque here. No candidate left is an error, of class Busy or
// Unavailable.
type PlaceFunc func(ctx context.Context, d Demand) (node ids.Node, receipt []byte, err error)

// State is how far a job has come.
type State uint8

// The states. Append only: the numbers are on the wire and in the record.
const (
	Running State = 1 // started, not known to have ended
	Lost    State = 2 // its node died or fell silent: its fate is unknown, its output may be incomplete
	Exited  State = 3 // ended by itself or by a signal; Code and Signal say how
	Killed  State = 4 // ended by Unum: its lease ran out, its time was up, its caller went away
	Waiting State = 5 // its node was lost; it is to run again, on another as a rule
)

// String returns the word shown to people.
func (s State) String() string {
	switch s {
	case Running:
		return "running"
	case Lost:
		return "lost"
	case Exited:
		return "exited"
	case Killed:
		return "killed"
	case Waiting:
		return "waiting"
	}
	return "unknown"
}

// Finished reports whether nothing more is to come.
func (s State) Finished() bool { return s != Running && s != Waiting }

// JobRecord is what the cluster's record keeps of a job.
type JobRecord struct {
	Job         ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	Home        ids.Node        `cbor:"3,keyasint"`
	Node        ids.Node        `cbor:"4,keyasint"`
	UID         uint32          `cbor:"5,keyasint"`
	Argv        [][]byte        `cbor:"6,keyasint"`
	Cwd         []byte          `cbor:"7,keyasint"`
	State       State           `cbor:"8,keyasint"`
	Code        int             `cbor:"9,keyasint,omitempty"`  // exit code, when Signal is 0
	Signal      int             `cbor:"10,keyasint,omitempty"` // that ended it
	Detached    bool            `cbor:"11,keyasint,omitempty"`
	Name        string          `cbor:"12,keyasint,omitempty"`
	Start       int64           `cbor:"13,keyasint"`           // Unix nanoseconds
	End         int64           `cbor:"14,keyasint,omitempty"` // Unix nanoseconds, 0 while running
	Receipt     []byte          `cbor:"15,keyasint,omitempty"`
	CPU         int64           `cbor:"16,keyasint,omitempty"` // nanoseconds, when finished
	Text        string          `cbor:"17,keyasint,omitempty"` // why it ended so, when that needs a sentence
	Parent      ids.Job         `cbor:"18,keyasint,omitempty"` // the job that started it, by its environment; the record does not keep it

	// Restart says that it runs again where its node is lost: see restart.go. The record
	// says the rest, but for Again, which it is told with the first incarnation.
	Restart bool       `cbor:"19,keyasint,omitempty"`
	Past    string     `cbor:"20,keyasint,omitempty"` // what became of the incarnation before
	Before  []ids.Node `cbor:"21,keyasint,omitempty"` // while it waits: where an earlier incarnation may not be over
	Again   []byte     `cbor:"22,keyasint,omitempty"` // what starts it

	Differs string `cbor:"23,keyasint,omitempty"` // whose files it has, if not its node's; else that its program is another file than at home, if it is

	Declined string `cbor:"24,keyasint,omitempty"` // who was asked before, and why they did not take it

	// Of a job that moves, as in the record (move.go).
	Move  uint64 `cbor:"25,keyasint,omitempty"`
	Moves uint64 `cbor:"26,keyasint,omitempty"`
	Offer *Offer `cbor:"27,keyasint,omitempty"` // only in what the record is told
	Came  string `cbor:"28,keyasint,omitempty"`

	// What only its node knows.
	Wants     *Demand      `cbor:"29,keyasint,omitempty"` // of a node, by its user's word, and its processor
	Named     bool         `cbor:"30,keyasint,omitempty"` // its user has named the node where it began
	Scratch   tmpfiles.Own `cbor:"31,keyasint,omitempty"`
	As        *Person      `cbor:"50,keyasint,omitempty"`
	CPUBefore int64        `cbor:"32,keyasint,omitempty"` // nanoseconds that it has used on other nodes
	Root      *Root        `cbor:"38,keyasint,omitempty"` // nil: the files of whichever node has it
	View      string       `cbor:"39,keyasint,omitempty"` // where those of another node are mounted for it

	// Of a job that has checkpoints (checkpoint_save.go), which only its node knows too.
	Every   int64    `cbor:"33,keyasint,omitempty"` // nanoseconds from one to the next; 0: only when it is asked
	Saves   uint64   `cbor:"37,keyasint,omitempty"` // the number of the last
	Saved   int64    `cbor:"34,keyasint,omitempty"` // and its time, in Unix nanoseconds
	Unsaved string   `cbor:"35,keyasint,omitempty"` // why the one after it has failed
	Resumed *Resumed `cbor:"36,keyasint,omitempty"`
}

// Resumed says from which checkpoint a job has gone on.
type Resumed struct {
	Number uint64   `cbor:"1,keyasint"`
	Time   int64    `cbor:"2,keyasint"` // at which it was made, in Unix nanoseconds
	Output [2]int64 `cbor:"3,keyasint"` // how many bytes of stdout and stderr there were
	Node   ids.Node `cbor:"4,keyasint"` // where it went on
	Files  int      `cbor:"5,keyasint"` // that were put back
}

// Runs returns how often the job has been started from its beginning: a move makes an incarnation too.
func (r *JobRecord) Runs() ids.Incarnation { return r.Incarnation - ids.Incarnation(r.Moves) }

// Supersedes reports whether r says more than old about the same job: a later
// incarnation, or within one a later state. The word of the node that ran the
// job (exited, killed) stands above a guess (lost).
func (r *JobRecord) Supersedes(old *JobRecord) bool {
	if r.Incarnation != old.Incarnation {
		return r.Incarnation > old.Incarnation
	}
	return rank(r.State) > rank(old.State)
}

func rank(s State) int {
	switch s {
	case Running:
		return 1
	case Lost:
		return 2
	case Exited, Killed:
		return 3
	}
	return 0 // it waits to run
}

// ExitCode returns the code a caller that waits for the job exits with: the same
// as the one who runs it.
func (r *JobRecord) ExitCode() int {
	switch {
	case r.State == Lost, !r.State.Finished(), r.State == Killed && r.Code == 0:
		return jobapi.CodeFailed
	case r.Signal != 0:
		return 128 + r.Signal
	}
	return r.Code
}

// CutArgv returns the first n bytes of a command line, of which each word takes one more
// than it has: enough to know a command by.
func CutArgv(argv [][]byte, n int) [][]byte {
	for i, a := range argv {
		if n -= len(a) + 1; n < 0 {
			out := slices.Clone(argv[:i])
			if n += len(a); n > 0 {
				out = append(out, bytes.Clone(a[:n])) // the rest is not kept
			}
			return out
		}
	}
	return argv
}

// Registry is the cluster's record of jobs, as this package sees it.
type Registry interface {
	// NewID gives a number no job ever had. It is local and fast: it comes from
	// a range granted beforehand.
	NewID(ctx context.Context) (ids.Job, error)
	// Put tells the record, later: it never blocks, what it was told waits in
	// memory until the record has it (see Outbox), and is gone with a daemon that
	// is killed before. The record keeps what Supersedes the rest.
	Put(JobRecord)
	// Commit tells the record now, and returns when it has it. Class Stale: it knows
	// better.
	Commit(context.Context, JobRecord) error
	// Forget has it forget a job that has ended. Class NotFound: it has.
	Forget(context.Context, ids.Job) error
	// Get and List say of a job with Restart only what the record has.
	Get(ctx context.Context, id ids.Job) (JobRecord, error) // class NotFound
	List(ctx context.Context) ([]JobRecord, error)
}

// The lease of an attached job. A node that ran the job and cannot reach its
// home kills the job leaseTerm after it last asked successfully; the home gives
// up silence later than that, and tells its caller within five seconds in all.
const (
	leaseTerm = 3 * time.Second        // an attached job's life after its node last asked its home with success; shorter than any node's silence
	leaseBeat = 500 * time.Millisecond // between two such questions
	silence   = 4 * time.Second        // how long a node may be silent until the home gives its jobs up; longer than any node's leaseTerm
)
