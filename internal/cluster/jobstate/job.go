// Package jobstate defines a job and its state machine. The agent that runs a job and the cluster
// state that records it use the same type. The package does no I/O and reads no clock.
//
// A job has one or more incarnations; a restart or a migration begins the next. A node describes a job
// to the cluster state in a report, which is a complete Job, and Job.Apply decides what is recorded.
//
// Apply runs inside the replicated state machine, so its decisions and the texts of its refusals are
// part of the replicated format (docs/internals/formats.md). So are both encodings in encoding.go.
package jobstate

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
)

// Job is a job's identity and status, with its specification and the data that only its node has.
// Times are Unix nanoseconds.
type Job struct {
	ID          ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	Home        ids.Node        `cbor:"3,keyasint"` // where it was submitted
	Node        ids.Node        `cbor:"4,keyasint"` // where it runs; 0: not placed

	Spec  Spec  `cbor:"-"`
	Local Local `cbor:"-"`

	State  State  `cbor:"8,keyasint"`
	Start  int64  `cbor:"13,keyasint"`           // by its node's clock, or its home's if no node accepted it
	End    int64  `cbor:"14,keyasint,omitempty"` // by the reporter's clock; 0 until it finishes
	Code   int    `cbor:"9,keyasint,omitempty"`  // exit code, if Signal is 0
	Signal int    `cbor:"10,keyasint,omitempty"` // the signal that ended it
	CPU    int64  `cbor:"16,keyasint,omitempty"` // nanoseconds used, once finished
	Text   string `cbor:"17,keyasint,omitempty"` // why it ended, if that needs explaining

	Peak  int64 `cbor:"60,keyasint,omitempty"` // bytes of memory without the page cache, once finished; 0: unknown
	Cause Cause `cbor:"61,keyasint,omitempty"` // of its end, where the queue needs to know

	// Steps are those of this run, in the order of their starts. Copies of a Job share the array, so it is never changed.
	Steps []Step `cbor:"170,keyasint,omitempty"`

	// FinishedAt is the revision at which the cluster state recorded the end.
	FinishedAt uint64 `cbor:"-"`

	// Placement.
	Receipt  []byte `cbor:"15,keyasint,omitempty"` // the scheduler's decision and its inputs
	Declined string `cbor:"24,keyasint,omitempty"` // which nodes refused it, and why
	Differs  string `cbor:"23,keyasint,omitempty"` // how its files or its program differ from what the user may expect

	// Restarts. Apply sets these.
	Past   string     `cbor:"20,keyasint,omitempty"` // what happened to the previous incarnation
	Before []ids.Node `cbor:"21,keyasint,omitempty"` // while Waiting: nodes that may still run an earlier incarnation

	// Migration.
	Move  uint64 `cbor:"25,keyasint,omitempty"` // the offer that brought this incarnation to Node; 0: it started there
	Moves uint64 `cbor:"26,keyasint,omitempty"` // incarnations that began with a migration; Apply sets it
	Offer *Offer `cbor:"27,keyasint,omitempty"`
	Came  string `cbor:"28,keyasint,omitempty"` // "it came from node N: REASON", and "; warning: TEXT" for each warning

	// Migrations are the latest moves, of all runs. Only the cluster state has them, and it never changes the array.
	Migrations []Migration `cbor:"-"`
}

// Cause classifies the end of an incarnation.
type Cause uint8

// The causes.
const (
	OverMemory Cause = 1 // it exceeded its memory limit; the state is Killed
	OverTime   Cause = 2 // it exceeded its time limit; the state is Killed
	Declined   Cause = 3 // its node lacks what the program needs, so it never started; the state is Lost
)

// Limits are enforced on a job wherever it runs. Zero means no limit.
type Limits struct {
	MilliCPUs int64 `cbor:"1,keyasint,omitempty"`
	Memory    int64 `cbor:"2,keyasint,omitempty"` // bytes
	Urgent    bool  `cbor:"3,keyasint,omitempty"` // it has a deadline, so other jobs yield their CPU to it
	Bind      bool  `cbor:"4,keyasint,omitempty"` // it sees only as many processors as MilliCPUs needs
}

// Spec is what the user asked for. It is the same in every incarnation.
type Spec struct {
	UID      uint32   `cbor:"5,keyasint"`
	User     string   `cbor:"-"` // kept by the cluster state if reported
	Argv     [][]byte `cbor:"6,keyasint"`
	Cwd      []byte   `cbor:"7,keyasint"`
	Name     string   `cbor:"12,keyasint,omitempty"`
	Detached bool     `cbor:"11,keyasint,omitempty"`
	Restart  bool     `cbor:"19,keyasint,omitempty"` // it runs again if its node is lost

	Patience patience.Choice `cbor:"150,keyasint,omitempty"` // overrides the cluster's

	// Again is the agent's encoded launch specification. Only the first report of a restartable job
	// carries it. The cluster state stores it separately until the job finishes.
	Again []byte `cbor:"22,keyasint,omitempty"`
}

// Local is what only the job's node knows. It follows the job through migrations, checkpoints and
// daemon restarts, but only Saved is part of the cluster state.
type Local struct {
	Parent    ids.Job `cbor:"18,keyasint,omitempty"` // the job that started it, according to its environment
	Wants     *Demand `cbor:"29,keyasint,omitempty"`
	Named     bool    `cbor:"30,keyasint,omitempty"`  // the user chose the node on which it started
	Scratch   string  `cbor:"31,keyasint,omitempty"`  // name of its private temporary directories (tmpfiles.Own)
	As        *Person `cbor:"50,keyasint,omitempty"`  // read it with Job.Person
	CPUBefore int64   `cbor:"32,keyasint,omitempty"`  // nanoseconds used on other nodes
	Root      *Root   `cbor:"38,keyasint,omitempty"`  // nil: the files of whichever node runs it
	View      string  `cbor:"39,keyasint,omitempty"`  // where another node's files are mounted for it
	Returned  bool    `cbor:"220,keyasint,omitempty"` // its last move has brought it back to the node whose files it had kept

	Movable Movable `cbor:"210,keyasint,omitempty"`

	Limits Limits `cbor:"62,keyasint,omitzero"`
	Queued bool   `cbor:"63,keyasint,omitempty"` // it is a task of the batch queue

	Allocation ids.Job `cbor:"171,keyasint,omitempty"` // the queued job whose resources this attached one uses
	Session    ids.Job `cbor:"172,keyasint,omitempty"` // of an interactive job: the attached job that does its work
	Parts      Parts   `cbor:"173,keyasint,omitzero"`

	Spreads  bool          `cbor:"200,keyasint,omitempty"` // it has spread programs
	Spread   []SpreadCount `cbor:"201,keyasint,omitempty"` // where those have run; copies of a Job share the array
	Child    bool          `cbor:"202,keyasint,omitempty"` // it is an invocation of one of Parent's spread programs
	Immobile string        `cbor:"203,keyasint,omitempty"` // why it can neither migrate nor have a checkpoint

	Replica *Replica `cbor:"70,keyasint,omitempty"`

	Net        *Network `cbor:"80,keyasint,omitempty"` // nil: it uses its node's network
	HasSecrets bool     `cbor:"110,keyasint,omitempty"`

	InTransaction bool `cbor:"140,keyasint,omitempty"`
	Visitor       bool `cbor:"141,keyasint,omitempty"` // it belongs to another site

	Caller *Caller `cbor:"160,keyasint,omitempty"` // of an attached job with patience

	// Checkpoints.
	Every   int64    `cbor:"33,keyasint,omitempty"` // interval in nanoseconds; 0: only on request
	Saves   uint64   `cbor:"37,keyasint,omitempty"` // number of the latest
	Saved   int64    `cbor:"34,keyasint,omitempty"` // time of the latest
	Unsaved string   `cbor:"35,keyasint,omitempty"` // why the attempt after it failed
	Resumed *Resumed `cbor:"36,keyasint,omitempty"`

	Stranded string `cbor:"190,keyasint,omitempty"` // why no other node could resume the latest automatic checkpoint
}

// Parts sums up the attached jobs that have run for a job on the other nodes of its allocation.
type Parts struct {
	CPU     int64  `cbor:"1,keyasint,omitempty"` // nanoseconds
	Peak    int64  `cbor:"2,keyasint,omitempty"` // bytes of memory, of the largest
	Starved string `cbor:"3,keyasint,omitempty"` // how the first ran out of memory, or the job itself before it moved
}

// Caller identifies the process that waits for an attached job.
type Caller struct {
	Daemon      uint64          `cbor:"1,keyasint"`           // a random number of the home's daemon that started the job
	PID         int             `cbor:"2,keyasint,omitempty"` // on the home; 0 for a client's process
	Born        uint64          `cbor:"3,keyasint,omitempty"` // its start time, in clock ticks
	Incarnation ids.Incarnation `cbor:"4,keyasint,omitempty"` // of Local.Parent, if that job restarts
	Bound       bool            `cbor:"5,keyasint,omitempty"` // some ancestor restarts, so the job may run only while that one may

	Root            ids.Job         `cbor:"6,keyasint,omitempty"` // that ancestor
	RootIncarnation ids.Incarnation `cbor:"7,keyasint,omitempty"`
}

// Replica marks a job that a service has started.
type Replica struct {
	Service  string `cbor:"1,keyasint"`
	Owner    uint32 `cbor:"2,keyasint"`           // of the service; the job may run as another user
	Migrates bool   `cbor:"3,keyasint,omitempty"` // it is a virtual machine
}

// Replaced reports whether the job leaves a node by being replaced instead of migrating. r may be nil.
func (r *Replica) Replaced() bool { return r != nil && !r.Migrates }

// Offer lets one node take over a running job. An offer to node 0 withdraws the previous one. So does
// a report without an offer, but only the former is refused if the job is no longer recorded.
type Offer struct {
	To   ids.Node `cbor:"1,keyasint"`
	Move uint64   `cbor:"2,keyasint"` // random and never 0; distinguishes successive offers
}

// Demand is what a job requires of a node, for placement and admission.
type Demand struct {
	UID  uint32     `cbor:"1,keyasint"`
	Argv [][]byte   `cbor:"2,keyasint"`
	Cwd  []byte     `cbor:"3,keyasint"`
	Not  []ids.Node `cbor:"4,keyasint,omitempty"` // nodes that refused it or are unreachable

	CPUs   float64    `cbor:"5,keyasint,omitempty"`  // that it will keep busy; 0: unknown
	Memory uint64     `cbor:"6,keyasint,omitempty"`  // bytes that must be free; 0: unknown
	Labels []Label    `cbor:"7,keyasint,omitempty"`  // that the node must have
	NotOn  []ids.Node `cbor:"8,keyasint,omitempty"`  // nodes that the user excluded
	Only   ids.Node   `cbor:"40,keyasint,omitempty"` // Root.Host

	Processor string `cbor:"9,keyasint,omitempty"` // architecture, once the job has started

	Crowded []ids.Node `cbor:"-"` // nodes that are left out to spread a service's replicas
	Child   bool       `cbor:"-"` // it is an invocation of a spread program
}

// Label is one label of a node.
type Label struct {
	Key   string `cbor:"1,keyasint"`
	Value string `cbor:"2,keyasint"`
}

// LabelProcessor is the key of an implicit label: every node reports its architecture with its load.
const LabelProcessor = "processor"

// Processor returns the architecture that l names, or "" for an ordinary label.
func (l Label) Processor() string {
	if l.Key == LabelProcessor && (l.Value == "amd64" || l.Value == "arm64") {
		return l.Value
	}
	return ""
}

// Person is the identity under which a job runs.
type Person struct {
	Name string    `cbor:"1,keyasint,omitempty"` // "": the ID had no name
	Tree idmap.IDs `cbor:"2,keyasint"`           // cluster IDs
	Home idmap.IDs `cbor:"3,keyasint"`           // the caller's IDs on the home node
	Here idmap.IDs `cbor:"4,keyasint"`           // the IDs of its processes; set by the node that runs it
	Seen uint64    `cbor:"5,keyasint,omitempty"` // version of the ID table that the home used; 0: it had not published its accounts

	Groups []string `cbor:"6,keyasint,omitempty"` // names of the primary group and the supplementary groups
}

// Root selects the files that a job sees wherever it runs: those of one node, or a directory of the
// tree (docs/guide/roots.md).
type Root struct {
	Node ids.Node  `cbor:"1,keyasint,omitempty"`
	As   idmap.IDs `cbor:"2,keyasint,omitzero"` // the job's IDs on Node
	Tree idmap.IDs `cbor:"5,keyasint,omitzero"` // the cluster IDs that As stood for

	Dir   string `cbor:"3,keyasint,omitempty"`
	Fixed bool   `cbor:"4,keyasint,omitempty"` // Dir holds an image

	Processor string `cbor:"6,keyasint,omitempty"` // architecture of its programs; "": unknown

	Mounts []Mount  `cbor:"40,keyasint,omitempty"`
	Host   ids.Node `cbor:"41,keyasint,omitempty"` // the node whose own paths are among Mounts, or that host-gateway means; or 0

	Kept *Kept `cbor:"50,keyasint,omitempty"`
}

// Resumed identifies the checkpoint from which a job resumed.
type Resumed struct {
	Number uint64   `cbor:"1,keyasint"`
	Time   int64    `cbor:"2,keyasint"` // when the checkpoint was taken
	Output [2]int64 `cbor:"3,keyasint"` // bytes of stdout and stderr at that time
	Node   ids.Node `cbor:"4,keyasint"` // where the job resumed
	Files  int      `cbor:"5,keyasint"` // files rolled back
}

// String returns the rest of a sentence that begins with "job 41".
func (r *Resumed) String() string {
	text := fmt.Sprintf("resumed from its checkpoint %d on node %v", r.Number, r.Node)
	if r.Number == 0 {
		text = fmt.Sprintf("had no checkpoint yet, and restarted on node %v", r.Node)
	}
	switch r.Files {
	case 0:
		return text
	case 1:
		return text + "; one file was rolled back (unum lost list on that node has its later content)"
	}
	return fmt.Sprintf("%s; %d files were rolled back (unum lost list on that node has their later content)", text, r.Files)
}

// Runs returns how often the job has been started, not counting migrations.
func (j *Job) Runs() ids.Incarnation { return j.Incarnation - ids.Incarnation(j.Moves) }

// CodeFailed is the exit code for a failure of Unum rather than of the program.
const CodeFailed = 125

// ExitCode returns the exit code of a command that ran the job or waited for it.
func (j *Job) ExitCode() int {
	switch {
	case j.State == Lost, !j.State.Finished(), j.State == Killed && j.Code == 0:
		return CodeFailed
	case j.Signal != 0:
		return 128 + j.Signal
	}
	return j.Code
}

// Person returns the job's identity. Release 091ccdd recorded only the UID.
func (j *Job) Person() Person {
	if j.Local.As != nil {
		return *j.Local.As
	}
	x := idmap.IDs{UID: j.Spec.UID}
	return Person{Tree: x, Home: x, Here: x}
}

// Lender returns the other node whose files the job uses, or 0.
func (j *Job) Lender() ids.Node {
	if root := j.Local.Root; root != nil && root.Node != j.Node {
		return root.Node
	}
	return 0
}

// CutArgv returns the first n bytes of a command line, counting one extra byte for each word.
func CutArgv(argv [][]byte, n int) [][]byte {
	for i, a := range argv {
		if n -= len(a) + 1; n < 0 {
			out := slices.Clone(argv[:i])
			if n += len(a); n > 0 {
				out = append(out, bytes.Clone(a[:n])) // a copy, so that the rest can be freed
			}
			return out
		}
	}
	return argv
}
