package queuestate

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Task is the queue's record of a job that has been placed at least once and has not ended. Only the queue's commands
// and the state machine write it; the job's node reports to the job record.
type Task struct {
	Job        ids.Job `cbor:"1,keyasint"`
	Submission ids.Job `cbor:"2,keyasint"`

	// The allocation. Nodes is empty while the task waits to run again, after a loss, a failure or an eviction.
	Nodes []ids.Node `cbor:"3,keyasint,omitempty"` // the program runs on the first, which follows a migration
	Each  Amount     `cbor:"4,keyasint,omitzero"`  // reserved on each; it may exceed the request
	GPUs  [][]uint32 `cbor:"5,keyasint,omitempty"` // for each node, the numbers of the units of resource GPU

	Want Want   `cbor:"6,keyasint,omitempty"`
	Why  string `cbor:"7,keyasint,omitempty"` // the reason for Want

	Start   int64 `cbor:"8,keyasint"`            // when it was first placed
	Changed int64 `cbor:"9,keyasint"`            // when it was last placed, suspended, resumed or requeued
	Ran     int64 `cbor:"10,keyasint,omitempty"` // time of this run until Changed, without suspensions
	Earlier int64 `cbor:"11,keyasint,omitempty"` // time of earlier runs

	Starts    uint32     `cbor:"12,keyasint,omitempty"` // placements, not counting those that a node declined
	Failures  uint32     `cbor:"13,keyasint,omitempty"` // runs that failed and were retried
	Declined  []ids.Node `cbor:"14,keyasint,omitempty"` // nodes that lack what the program needs
	Unsavable bool       `cbor:"15,keyasint,omitempty"` // a checkpoint for an eviction has failed

	Move  *Transfer `cbor:"16,keyasint,omitempty"` // with the order Move
	Stuck int64     `cbor:"17,keyasint,omitempty"` // when a migration last failed

	// Only ExtendedRules maintain these.

	Partition string     `cbor:"18,keyasint,omitempty"` // of its last placement
	FailedOn  []ids.Node `cbor:"19,keyasint,omitempty"` // where its latest retried runs failed
	Losses    uint32     `cbor:"20,keyasint,omitempty"` // runs that were lost since it last made a checkpoint or was held for that
	// Limit is the time limit that an Update has set since the task's first start, or Unlimited; 0: there was none.
	Limit int64 `cbor:"21,keyasint,omitempty"`
	// Shares has an entry for each node if they differ. Each is then their mean, rounded down.
	Shares []Share `cbor:"22,keyasint,omitempty"`
	// Away is set while another site has the task. It then has no Nodes.
	Away *Away `cbor:"23,keyasint,omitempty"`
}

// On returns what is reserved on one of the task's nodes.
func (t *Task) On(node ids.Node) Amount {
	if i := slices.Index(t.Nodes, node); 0 <= i && i < len(t.Shares) {
		return Amount{CPUs: t.Shares[i].CPUs, Memory: t.Shares[i].Memory}
	}
	return t.Each
}

// Transfer is a migration that the scheduler has ordered. Until it ends, the task's allocation counts on both nodes.
type Transfer struct {
	To        ids.Node `cbor:"1,keyasint"`
	Receipt   []byte   `cbor:"2,keyasint,omitempty"` // of the choice of To (package policy)
	Suspended bool     `cbor:"3,keyasint,omitempty"` // the task was suspended, and is so again if the migration fails
	// Until, if not 0, says that the order only keeps the room: whoever asked for it begins the migration by this time.
	// Otherwise the task's node gives the order back. It needs ExtendedRules.
	Until int64 `cbor:"4,keyasint,omitempty"`
}

// Want is what the task's node is to do with it.
type Want uint8

// The orders. A task that waits to run again has Run.
const (
	Run     Want = iota
	Suspend      // freeze it in place: its CPUs are free, and it keeps its memory and named resources
	Evict        // checkpoint it if it has checkpoints, then end this run: it waits to run again
	Move         // migrate it as Task.Move says, and let it run there
	Requeue      // end this run as with Stop: it waits to run again
	Stop         // send TERM, and KILL after a grace period: it is cancelled
)

// Active is a task with its job record, whose state is Waiting or Running.
type Active struct {
	Task
	Record jobstate.Job
}

// Outcome says how a task ended.
type Outcome uint8

// The outcomes.
const (
	Completed   Outcome = 1 // exit code 0 within its limits
	Failed      Outcome = 2 // another exit code or a signal, or it could not start
	Cancelled   Outcome = 3
	Timeout     Outcome = 4
	OutOfMemory Outcome = 5
	NodeFailed  Outcome = 6 // a node was lost, and it must not run again
)

// Record is the history of a task that was placed and has ended.
type Record struct {
	Job        ids.Job    `cbor:"1,keyasint"`
	Submission ids.Job    `cbor:"2,keyasint"`
	Outcome    Outcome    `cbor:"3,keyasint"`
	Code       int32      `cbor:"4,keyasint,omitempty"` // as in jobstate.Job
	Signal     int32      `cbor:"5,keyasint,omitempty"`
	Text       string     `cbor:"6,keyasint,omitempty"`
	Nodes      []ids.Node `cbor:"7,keyasint,omitempty"` // of its last run
	Each       Amount     `cbor:"8,keyasint,omitzero"`
	Start      int64      `cbor:"9,keyasint"`
	End        int64      `cbor:"10,keyasint"`
	Ran        int64      `cbor:"11,keyasint,omitempty"` // all runs, without suspensions
	CPU        int64      `cbor:"12,keyasint,omitempty"` // processor time of its last run
	Peak       int64      `cbor:"13,keyasint,omitempty"` // bytes of memory, without the page cache
	Starts     uint32     `cbor:"14,keyasint,omitempty"`

	Partition string          `cbor:"15,keyasint,omitempty"`
	Steps     []jobstate.Step `cbor:"16,keyasint,omitempty"` // of its last run
	Away      *Away           `cbor:"17,keyasint,omitempty"` // likewise

	Migrations []jobstate.Migration `cbor:"18,keyasint,omitempty"` // of all runs
}

// Usage is what one user's jobs used in one hour. A task is charged for its allocation whenever a run of it ends or is
// suspended. A job that was not queued is charged for its processor time when it ends.
type Usage struct {
	Hour   int64  `cbor:"1,keyasint"` // its beginning
	UID    uint32 `cbor:"2,keyasint"`
	Jobs   uint64 `cbor:"3,keyasint,omitempty"` // that ended
	CPU    uint64 `cbor:"4,keyasint,omitempty"` // CPU milliseconds
	Memory uint64 `cbor:"5,keyasint,omitempty"` // MiB seconds
	GPU    uint64 `cbor:"6,keyasint,omitempty"` // GPU milliseconds
}

// Queue is everything in the cluster state that is not finished.
type Queue struct {
	Epoch       uint64       // see Decision
	Capacities  []Capacity   // of current members, by node
	Submissions []Submission // by ID
	Tasks       []Active     // by job ID
}
