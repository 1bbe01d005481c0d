package queue

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/consent"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Inputs is everything that a plan depends on. Times are Unix nanoseconds.
type Inputs struct {
	Now    int64
	Policy policy.Policy
	Seed   uint64
	Queue  queuestate.Queue
	Nodes  map[ids.Node]Node // the current members
	// Ends has the state of each job or array that a dependency names, unless it is in Queue. One that is
	// missing from both is unknown.
	Ends map[ids.Job]End
	// Starts says when each job or array began that a dependency with AfterStart names. One that is missing has not.
	Starts map[ids.Job]int64
	// Arrays has each array that a dependency with AfterCorresponding names.
	Arrays   map[ids.Job]Array
	Settings queuestate.Settings
	Usage    []queuestate.Usage // of the last UsageWindow
	Users    map[uint32]string  // names for messages; may be incomplete
	// Quotas has an entry for each user who has a limit and a submission, including the one that Admit is given.
	Quotas map[uint32]Quota
	// Moves limits the tasks that migrate to make room or to resume sooner. Nil, as in a simulation, allows that for all.
	Moves *consent.Settings
	// Privileged says that an administrator makes the submission that Admit is given.
	Privileged bool
}

// Array is how far the tasks of an array have come. The sets have task numbers.
type Array struct {
	Submission        queuestate.Submission
	Completed, Failed queuestate.Ranges // Failed has all other ends
}

// Quota is a user's limit.
type Quota struct {
	Limit    queuestate.Holding
	Unqueued queuestate.Holding // what the user's jobs outside the queue hold now
}

// Node is a member's present condition. Its capacity is in Inputs.Queue.
type Node struct {
	Status Status
	Asleep bool // it is not Up because it saves power; only for explanations
	Labels map[string]string
	Load   policy.Load // valid if the node is Up
	// Released is when a task last left the node, if the caller knows. Until Load is newer, memory that it shows as used
	// does not cost a large job its reservation.
	Released int64
}

// Status says whether a node takes tasks.
type Status uint8

// The statuses.
const (
	Up        Status = iota
	Drained          // it is alive but takes no new tasks: it is drained or leaving, or its load is unknown
	Down             // it has been declared dead
	Reclaimed        // its owner is using it, so its tasks are frozen and should leave
)

// End is how far a dependency has come.
type End uint8

// The ends.
const (
	Unfinished End = iota
	Succeeded
	Unsuccessful
)

// Plan is the result of one round.
type Plan struct {
	Decision queuestate.Decision // empty lists: nothing is to be done now
	Wake     int64               // when the plan may change although nothing else does; 0: never
	Overflow []Overflow
}

// Reason is the dominant reason why a job does not run.
type Reason struct {
	Code   Code
	Text   string // one sentence without a subject or a final period, such as "waits for job 41"
	Start  int64  // likely start; 0: unknown
	Unsure string // why Start is unknown, if Text does not make that obvious
	Advice string // what would make it start sooner; may be empty
	AtRisk string // why its accepted deadline is in danger; empty if it is not
}

// Code names a kind of Reason. The values appear in JSON.
type Code string

// The codes.
const (
	Starting   Code = "starting" // the next round starts it, or its node is about to
	Held       Code = "held"
	Dependency Code = "dependency"
	BeginTime  Code = "begin-time"
	ArrayLimit Code = "array-limit"
	Resources  Code = "resources"  // it is next, and waits for room
	Priority   Code = "priority"   // other jobs go first
	Reserved   Code = "reserved"   // the room is promised to a deadline or kept for a larger job
	NodesDown  Code = "nodes-down" // the nodes that could run it are down or drained
	UserLimit  Code = "user-limit" // its user's other jobs hold as much as the user may
	Preempted  Code = "preempted"  // it is suspended

	PartitionDown    Code = "partition-down"
	PartitionMissing Code = "partition-missing" // its partition is gone, or has no nodes that could run it
	PartitionTime    Code = "partition-time-limit"
	PartitionNodes   Code = "partition-node-limit"
	Licenses         Code = "licenses"
	Reservation      Code = "reservation" // its own is not in force, or another has the nodes
	BadNodes         Code = "bad-nodes"   // it avoids the free nodes, because runs have failed there
)
