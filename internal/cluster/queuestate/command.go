package queuestate

import "github.com/unum-os/unum/internal/base/ids"

// Rules is the version of the cluster state's rules that a Command needs.
const Rules = 1

// Command changes the queue. Exactly one field is set. Only storage nodes send it, and they vouch for their users.
type Command struct {
	Submit   *Submit   `cbor:"1,keyasint,omitempty"`
	Change   *Change   `cbor:"2,keyasint,omitempty"`
	Decision *Decision `cbor:"3,keyasint,omitempty"`
	Capacity *Capacity `cbor:"4,keyasint,omitempty"` // of the sender
	Restore  *Restore  `cbor:"5,keyasint,omitempty"` // needs RestoreRules
}

// Submit adds a submission. The state machine assigns its ID and time, and returns the ID as Result.FirstJob.
type Submit struct {
	Submission Submission `cbor:"1,keyasint"`
	Launch     []byte     `cbor:"2,keyasint"` // the agent's encoded launch specification, shared by all tasks
	// Epoch, with a Promise, is that of the queue for which the promise was made. See Decision.
	Epoch uint64 `cbor:"3,keyasint,omitempty"`
}

// Change is a request about a submission, or about some of its tasks.
type Change struct {
	Op      Op      `cbor:"1,keyasint"`
	Job     ids.Job `cbor:"2,keyasint"`           // a submission, or one task of an array
	Indexes Ranges  `cbor:"3,keyasint,omitempty"` // with the ID of an array: only the tasks with these indexes
	By      uint32  `cbor:"4,keyasint"`           // the owner's UID, or 0 for an administrator
	Why     string  `cbor:"5,keyasint,omitempty"`
}

// Op is the kind of a Change.
type Op uint8

// The kinds. Hold and Release apply only to whole submissions.
const (
	OpHold      Op = 1
	OpRelease   Op = 2
	OpCancel    Op = 3 // pending and unplaced tasks end at once; placed ones get the order Stop
	OpRequeue   Op = 4 // placed tasks get the order Requeue
	OpUnsavable Op = 5 // from a task's node: it cannot follow the order Evict, which becomes Run
	OpUnmovable Op = 6 // from a task's node: it cannot follow the order Move, which becomes what it was before
)

// Decision is one round of the scheduler. The state machine applies Orders, then Starts, then Failures, and skips
// those that no longer apply, for example because the task has ended or was cancelled meanwhile.
type Decision struct {
	// Epoch is that of the queue which the scheduler saw. Each Decision and each Submit with a Promise raises it, and is
	// refused as Stale if it has changed, so that two leaders cannot give away the same resources.
	Epoch    uint64    `cbor:"1,keyasint"`
	Orders   []Order   `cbor:"2,keyasint,omitempty"`
	Starts   []Start   `cbor:"3,keyasint,omitempty"`
	Failures []Failure `cbor:"4,keyasint,omitempty"`
}

// Start places a pending task, or one that waits to run again.
type Start struct {
	Job     ids.Job    `cbor:"1,keyasint"`
	Nodes   []ids.Node `cbor:"2,keyasint"`
	Each    Amount     `cbor:"3,keyasint"`
	GPUs    [][]uint32 `cbor:"4,keyasint,omitempty"`
	Receipt []byte     `cbor:"5,keyasint,omitempty"` // of the choice of the first node (package policy)
}

// Order changes Task.Want of a placed task to Run, Suspend, Evict or Move. It never replaces Requeue or Stop.
type Order struct {
	Job  ids.Job `cbor:"1,keyasint"`
	Want Want    `cbor:"2,keyasint,omitempty"`
	Why  string  `cbor:"3,keyasint,omitempty"`
	// Lost, instead of Want, ends the run as if the task's own node had died: a gang has lost another of its nodes.
	Lost bool      `cbor:"4,keyasint,omitempty"`
	Move *Transfer `cbor:"5,keyasint,omitempty"` // with Want Move; the state machine sets Suspended
}

// Failure ends what can never run. With the ID of a task that waits to run again, that task fails. With the ID of any
// other submission, its pending tasks are dropped.
type Failure struct {
	Job ids.Job `cbor:"1,keyasint"`
	Why string  `cbor:"2,keyasint"`
}
