package queuestate

import "github.com/unum-os/unum/internal/base/ids"

// Rules is the version of the cluster state's rules that a Command needs.
const Rules = 1

// ExtendedRules is the version that adds partitions, licences, reservations, layouts, updates, mail, interactive jobs and
// two conditions of dependencies. From it on, the state machine also remembers failures.
const ExtendedRules = 2

// Command changes the queue. Exactly one field is set. Only storage nodes send it, and they vouch for their users.
type Command struct {
	Submit   *Submit   `cbor:"1,keyasint,omitempty"`
	Change   *Change   `cbor:"2,keyasint,omitempty"`
	Decision *Decision `cbor:"3,keyasint,omitempty"`
	Capacity *Capacity `cbor:"4,keyasint,omitempty"` // of the sender
	Restore  *Restore  `cbor:"5,keyasint,omitempty"` // needs RestoreRules
	Update   *Update   `cbor:"6,keyasint,omitempty"` // needs ExtendedRules
	Mailed   uint64    `cbor:"7,keyasint,omitempty"` // removes the Notice with this number; needs ExtendedRules
	News     []News    `cbor:"8,keyasint,omitempty"` // needs ExtendedRules
}

// Needs returns the rule version that the command needs.
func (c *Command) Needs() uint8 {
	if c.Restore != nil || c.extendedParts(false) {
		return ExtendedRules
	}
	return Rules
}

// Downgrade removes what needs ExtendedRules, as a release without them does when it decodes the command.
func (c *Command) Downgrade() { c.extendedParts(true) }

// extendedParts reports whether the command has fields that need ExtendedRules. With remove, it clears them.
func (c *Command) extendedParts(remove bool) (found bool) {
	part := func(present bool, clear func()) {
		if found = found || present; present && remove {
			clear()
		}
	}
	part(c.Update != nil || c.Mailed != 0 || c.News != nil, func() { c.Update, c.Mailed, c.News = nil, 0, nil })
	if c.Capacity != nil {
		part(c.Capacity.Mail, func() { c.Capacity.Mail = false })
	}
	if c.Submit != nil {
		s, r := &c.Submit.Submission, &c.Submit.Submission.Request
		part(s.Mail != Mail{}, func() { s.Mail = Mail{} })
		part(len(r.Layouts)+len(r.Partitions)+len(r.Licenses) > 0 || r.Reservation != "" || r.AnyOf || r.Interactive, func() {
			r.Layouts, r.Partitions, r.Licenses, r.Reservation, r.AnyOf, r.Interactive = nil, nil, nil, "", false, false
		})
		part(r.Split != nil || len(r.Sites) > 0 || r.Visitor != nil, func() { r.Split, r.Sites, r.Visitor = nil, nil, nil })
		for i := range r.After {
			d := &r.After[i]
			part(d.Delay != 0, func() { d.Delay = 0 })
			part(d.When > AfterNotOK, func() { d.When = AfterCorresponding + 1 }) // Check refuses it
		}
	}
	if d := c.Decision; d != nil {
		part(len(d.Departures) > 0, func() { d.Departures = nil })
		for _, o := range d.Orders {
			part(o.Move != nil && o.Move.Until != 0, func() { o.Move.Until = 0 })
		}
		for i := range d.Starts {
			part(d.Starts[i].Partition != "", func() { d.Starts[i].Partition = "" })
			part(len(d.Starts[i].Shares) > 0, func() { d.Starts[i].Shares = nil })
		}
		for i := range d.Failures {
			part(len(d.Failures[i].Tasks) > 0, func() { d.Failures[i].Tasks = nil })
		}
	}
	return found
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
	OpUnmovable Op = 6 // from a task's node, or any for Transfer.Until: the order Move has failed, and becomes what it was before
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

	Departures []Departure `cbor:"5,keyasint,omitempty"` // needs ExtendedRules
}

// Start places a pending task, or one that waits to run again.
type Start struct {
	Job     ids.Job    `cbor:"1,keyasint"`
	Nodes   []ids.Node `cbor:"2,keyasint"`
	Each    Amount     `cbor:"3,keyasint"`
	GPUs    [][]uint32 `cbor:"4,keyasint,omitempty"`
	Receipt []byte     `cbor:"5,keyasint,omitempty"` // of the choice of the first node (package policy)

	Partition string  `cbor:"6,keyasint,omitempty"`
	Shares    []Share `cbor:"7,keyasint,omitempty"` // see Task; needs ExtendedRules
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

	Tasks Ranges `cbor:"3,keyasint,omitempty"` // only the pending tasks with these numbers; all steps are 1
}
