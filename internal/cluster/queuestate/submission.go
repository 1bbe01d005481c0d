// Package queuestate defines the batch queue's part of the cluster state: submissions, their active tasks, the history
// of finished ones, and the commands that change them. The package does no I/O and reads no clock.
//
// A submission is one job or an array of jobs, and is stored once. A task is one job of a submission. A task gets a
// job record (package jobstate) only when the scheduler first places it; from then on it is an ordinary restartable
// job, with a Task beside its record. When it ends, a Record replaces the Task.
//
// Times are Unix nanoseconds of cluster time, and durations are nanoseconds. The rules in this package run inside the
// replicated state machine, so they are part of its format (docs/internals/formats.md) and use no floating point.
package queuestate

import (
	"sort"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Limits.
const (
	MaxSubmissions = 50_000  // unfinished submissions; an array counts once
	MaxPerUser     = 20_000  // unfinished submissions of one user, so that nobody can lock the others out
	MaxArray       = 500_000 // tasks of one array
	MaxRanges      = 1000    // ranges of indexes in one array or change
	MaxAfter       = 1000    // dependencies of one submission
	MaxDecision    = 256     // starts, orders and failures in one Decision, each
	ShownArgv      = 1 << 10 // bytes of the command line that a Submission keeps for display
)

// CPUs is a number of processors, in thousandths.
type CPUs int64

// CPU is one processor.
const CPU CPUs = 1000

// Resource is an amount of a named, countable resource such as "gpu".
type Resource struct {
	Name  string `cbor:"1,keyasint"`
	Count uint32 `cbor:"2,keyasint"`
}

// GPU is the resource whose units a job finds in CUDA_VISIBLE_DEVICES.
const GPU = "gpu"

// Amount is what a node has, or what a task needs on each of its nodes.
type Amount struct {
	CPUs      CPUs       `cbor:"1,keyasint"`
	Memory    int64      `cbor:"2,keyasint,omitempty"` // bytes; 0 in a request: not stated, and not limited
	Resources []Resource `cbor:"3,keyasint,omitempty"` // sorted by name
}

// Capacity is what a node offers to the queue. The cluster state keeps it, so that it is known while the node is down.
type Capacity struct {
	Node      ids.Node `cbor:"1,keyasint"`
	Amount    Amount   `cbor:"2,keyasint"`
	Processor string   `cbor:"3,keyasint"` // architecture

	Mail    bool     `cbor:"4,keyasint,omitempty"` // it has a command to send mail
	Streaks []Streak `cbor:"5,keyasint,omitempty"` // the state machine maintains them
}

// Request is what each task of a submission asks of the scheduler.
type Request struct {
	Each      Amount `cbor:"1,keyasint"`           // on each node
	Nodes     uint32 `cbor:"2,keyasint"`           // at least 1; more make a gang
	Exclusive bool   `cbor:"3,keyasint,omitempty"` // it gets all CPUs and memory of its nodes; Each is the minimum
	Time      int64  `cbor:"4,keyasint,omitempty"` // limit of one run, without suspensions; 0: none

	Labels    []jobstate.Label `cbor:"5,keyasint,omitempty"`
	On        []ids.Node       `cbor:"6,keyasint,omitempty"` // only these; empty: any
	NotOn     []ids.Node       `cbor:"7,keyasint,omitempty"`
	Processor string           `cbor:"8,keyasint"`

	After     []Dependency `cbor:"9,keyasint,omitempty"`  // all must be met, unless AnyOf
	Singleton bool         `cbor:"10,keyasint,omitempty"` // it waits for the user's earlier submissions of the same name
	Begin     int64        `cbor:"11,keyasint,omitempty"` // it does not start before
	Deadline  int64        `cbor:"12,keyasint,omitempty"` // it must have ended by then; needs Time
	Priority  int32        `cbor:"13,keyasint,omitempty"` // higher goes first; only administrators may exceed 0

	Retries     uint32 `cbor:"14,keyasint,omitempty"` // further runs after a failure of the program
	NoRestart   bool   `cbor:"15,keyasint,omitempty"` // it fails if its node is lost, instead of running again
	Preemptible bool   `cbor:"16,keyasint,omitempty"` // it may be killed to make room, and then runs again
	Checkpoints bool   `cbor:"17,keyasint,omitempty"` // it can be checkpointed to make room, and then resumes

	// These need ExtendedRules.

	Layouts     []Layout   `cbor:"18,keyasint,omitempty"` // alternatives to Nodes and Each, with ever more nodes
	Partitions  []string   `cbor:"19,keyasint,omitempty"` // it runs within one of them; empty: on any nodes
	Licenses    []Resource `cbor:"20,keyasint,omitempty"` // sorted by name
	Reservation string     `cbor:"21,keyasint,omitempty"`
	AnyOf       bool       `cbor:"22,keyasint,omitempty"` // one of After and Singleton suffices
	Interactive bool       `cbor:"23,keyasint,omitempty"` // it holds an allocation for a terminal, and never yields

	Split *Split `cbor:"24,keyasint,omitempty"`

	Sites   []string `cbor:"25,keyasint,omitempty"` // where it may run if it finds no room; see AnySite
	Visitor *Visitor `cbor:"26,keyasint,omitempty"` // it is another site's job

	Movable jobstate.Movable `cbor:"27,keyasint,omitempty"` // as in the launch specification, which the scheduler does not read
}

// Split says that a task consists of equal processes, which Slurm calls tasks. They may be spread unevenly, over at least as
// many nodes as the first layout has, and with no more on one.
type Split struct {
	Count  uint32 `cbor:"1,keyasint"`
	CPUs   CPUs   `cbor:"2,keyasint"`           // of each
	Memory int64  `cbor:"3,keyasint,omitempty"` // of each; 0: every node has that of the first layout
	Nodes  uint32 `cbor:"4,keyasint"`           // at most
}

// Share is what one node has of a task that is spread unevenly.
type Share struct {
	Count  uint32 `cbor:"1,keyasint"` // processes
	CPUs   CPUs   `cbor:"2,keyasint"`
	Memory int64  `cbor:"3,keyasint,omitempty"`
}

// Layout is a way to spread a task over nodes.
type Layout struct {
	Nodes uint32   `cbor:"1,keyasint"`
	Each  Amount   `cbor:"2,keyasint"`
	Env   []string `cbor:"3,keyasint,omitempty"` // KEY=value; these replace the variables of the launch specification
}

// Layout returns the request's layout on a number of nodes, if it has one.
func (r *Request) Layout(nodes int) (Layout, bool) {
	for _, l := range r.Layouts {
		if int(l.Nodes) == nodes {
			return l, true
		}
	}
	return Layout{Nodes: r.Nodes, Each: r.Each}, int(r.Nodes) == nodes
}

// Dependency makes a submission wait for the end of a job, or of all tasks of an array.
type Dependency struct {
	Job  ids.Job   `cbor:"1,keyasint"`
	When Condition `cbor:"2,keyasint,omitempty"`

	Delay int64 `cbor:"3,keyasint,omitempty"` // with AfterStart
}

// Condition says which end meets a dependency.
type Condition uint8

// The conditions.
const (
	AfterOK    Condition = iota // every task completed
	AfterAny                    // any end
	AfterNotOK                  // some task did not complete

	// These need ExtendedRules.

	AfterStart         // every task has been placed or dropped, Delay ago
	AfterCorresponding // for each task, the one with the same index completed; without such a task, like AfterOK
)

// Range is the numbers First, First+Step, ... up to Last, which is one of them.
type Range struct {
	First uint32 `cbor:"1,keyasint"`
	Last  uint32 `cbor:"2,keyasint"`
	Step  uint32 `cbor:"3,keyasint"` // at least 1
}

// Ranges is a set of numbers. Each range begins above the end of the one before.
type Ranges []Range

func (r Range) count() uint32 { return (r.Last-r.First)/r.Step + 1 }

// Count returns the size of the set.
func (rs Ranges) Count() (n uint64) {
	for _, r := range rs {
		n += uint64(r.Last-r.First)/uint64(r.Step) + 1
	}
	return n
}

// At returns the set's k-th number, counting from 0. k must be below Count.
func (rs Ranges) At(k uint32) uint32 {
	for _, r := range rs {
		if k < r.count() {
			return r.First + k*r.Step
		}
		k -= r.count()
	}
	panic("position beyond the ranges")
}

// Has reports whether n is in the set.
func (rs Ranges) Has(n uint32) bool {
	i := sort.Search(len(rs), func(i int) bool { return rs[i].Last >= n })
	return i < len(rs) && n >= rs[i].First && (n-rs[i].First)%rs[i].Step == 0
}

// Submission is a job or an array of jobs. Its tasks are numbered from 0, in the order of their indexes.
type Submission struct {
	ID        ids.Job  `cbor:"1,keyasint"` // IDs grow in the order of submission
	Home      ids.Node `cbor:"2,keyasint"`
	UID       uint32   `cbor:"3,keyasint"`
	Name      string   `cbor:"4,keyasint,omitempty"`
	Argv      [][]byte `cbor:"5,keyasint"` // at most ShownArgv bytes; a script is shown by its original path
	Cwd       []byte   `cbor:"6,keyasint"`
	Submitted int64    `cbor:"7,keyasint"`
	Request   Request  `cbor:"8,keyasint"`

	Array Ranges `cbor:"9,keyasint,omitempty"`  // the indexes; empty: a single job
	Limit uint32 `cbor:"10,keyasint,omitempty"` // of active tasks of the array; 0: none

	Script  string           `cbor:"11,keyasint,omitempty"` // name of its stored script, which must be kept
	Output  [2][]byte        `cbor:"12,keyasint"`           // patterns of the files for stdout and stderr, for display
	Tags    []jobstate.Label `cbor:"13,keyasint,omitempty"` // account, partition, comment and the like, for display
	Program uint64           `cbor:"14,keyasint,omitempty"` // hash that identifies the program, to learn its demands
	Token   [16]byte         `cbor:"15,keyasint"`           // chosen by the submitter; a repetition gets the same ID

	Held    bool     `cbor:"16,keyasint,omitempty"` // no further task starts
	Promise *Promise `cbor:"17,keyasint,omitempty"` // with Request.Deadline
	// HeldByAdmin says that an administrator has held another user's job, so its owner cannot release it.
	HeldByAdmin bool `cbor:"27,keyasint,omitempty"`
	Mail        Mail `cbor:"28,keyasint,omitzero"` // needs ExtendedRules

	// The state machine maintains the rest.

	Learned Learned `cbor:"18,keyasint,omitzero"`
	// Pending are the numbers of the tasks that have never been placed and are not cancelled; all steps are 1.
	Pending Ranges `cbor:"19,keyasint,omitempty"`
	// Dropped are the numbers of the tasks that ended without ever being placed; all steps are 1. They have no Record.
	Dropped   Ranges `cbor:"20,keyasint,omitempty"`
	Active    uint32 `cbor:"21,keyasint,omitempty"` // tasks that have a Task
	Completed uint32 `cbor:"22,keyasint,omitempty"` // tasks whose outcome is Completed
	Text      string `cbor:"23,keyasint,omitempty"` // why tasks were last dropped
	// FirstBad is the first task with a Record whose outcome is not Completed, and Code the exit code for it.
	FirstBad ids.Job `cbor:"24,keyasint,omitempty"`
	Code     int32   `cbor:"25,keyasint,omitempty"`
	End      int64   `cbor:"26,keyasint,omitempty"` // when its last task ended; 0: unfinished

	// Only ExtendedRules maintain these.

	HeldFor string `cbor:"29,keyasint,omitempty"` // why the state machine has held it
	Begun   int64  `cbor:"30,keyasint,omitempty"` // when Pending became empty
	Updated uint64 `cbor:"31,keyasint,omitempty"` // the queue's epoch at its last Update, plus 1
	// FirstFailure, if it has Mail, is like FirstBad without the cancelled tasks.
	FirstFailure ids.Job `cbor:"32,keyasint,omitempty"`
}

// Learned is what earlier runs of the same program used at most. It guides packing and estimates, and limits nothing.
type Learned struct {
	Memory int64 `cbor:"1,keyasint,omitempty"`
	Time   int64 `cbor:"2,keyasint,omitempty"`
}

// Promise is the calendar entry of an accepted deadline: the nodes are free for the job from Start at the latest.
type Promise struct {
	Nodes []ids.Node `cbor:"1,keyasint"` // empty after a hold: the job gets what other promises leave
	Start int64      `cbor:"2,keyasint"`
}

// Tasks returns the number of tasks.
func (s *Submission) Tasks() uint32 { return max(uint32(s.Array.Count()), 1) }

// JobOf returns the job ID of a task. A single job has the submission's ID; the tasks of an array have the following ones.
func (s *Submission) JobOf(task uint32) ids.Job {
	if len(s.Array) == 0 {
		return s.ID
	}
	return s.ID + 1 + ids.Job(task)
}

// TaskOf is the inverse of JobOf. It fails for the ID of an array itself.
func (s *Submission) TaskOf(job ids.Job) (task uint32, ok bool) {
	first := s.JobOf(0)
	return uint32(job - first), job >= first && job-first < ids.Job(s.Tasks())
}

// Finished reports whether all tasks have ended.
func (s *Submission) Finished() bool { return len(s.Pending) == 0 && s.Active == 0 }

// Succeeded reports whether all tasks have completed.
func (s *Submission) Succeeded() bool { return s.Completed == s.Tasks() }
