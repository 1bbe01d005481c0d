package migrate

import (
	"context"
	"os"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/handoff"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/precopy"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
)

// The source (source.go) and the target (target.go) exchange these messages on one stream:
//
//	source: Proposal   Pages, pieces … [frozen] the rest … Packed        Yours                        Start
//	target:         Fits                                            Ready     [cluster state] Claimed     Runs Whole

// targetMessages is how many messages the target sends in a move that succeeds.
const targetMessages = 5

// Streams and methods of the endpoint.
const (
	streamMove    = "job.move"  // the old node opens it
	streamPages   = "job.pages" // the new one does: package postcopy
	MethodMigrate = "job.migrate"
	MethodTell    = "job.tell"
)

const (
	// stepLimit bounds a step of a move that has neither a lease nor a size to bound it. That the
	// other node has died shows long before.
	stepLimit = 2 * time.Minute
	// criuLimit bounds a dump or a restore, and criuRate adds to it: memory in bytes a second.
	criuLimit = 20 * time.Second
	criuRate  = 20 << 20
	// criuPerThread and criuPerDescriptor add to it too. Each thread is stopped and stepped several times, and
	// waits for a processor each time. A descriptor in the shared file system costs several requests.
	criuPerThread     = 100 * time.Millisecond
	criuPerDescriptor = 10 * time.Millisecond
	// largeJob is the size of a job's memory, in bytes, from which pre-copy is the default. Copying less takes about
	// as long as the rest of the freeze.
	largeJob = 32 << 20
)

// Method is how a job's memory moves.
type Method string

// The methods. The empty one leaves the choice to the old node.
const (
	Straight Method = "straight" // while the job stands still
	PreCopy  Method = "precopy"  // mostly while it still runs; the only method of a live task
	Lazy     Method = "lazy"     // after it runs again
	Unmoved  Method = "none"     // it was there already
)

// Tree is what a move needs of the file tree; docs/internals/coherence.md says how it is done.
type Tree interface {
	// Locks returns those that processes which stand still hold through their descriptors.
	Locks(ctx context.Context, open []handoff.Descriptor) ([]handoff.Lock, error)
	// Locked returns a file that running processes may have locked since they opened it; 0: none.
	Locked(open []handoff.Descriptor) ids.Inode
	// Local reports whether a file is open from a copy that only this node has, as in a session volume.
	Local(ino ids.Inode) bool
	// Pass lets another node open files that have no name.
	Pass(ctx context.Context, inos []ids.Inode) error
	// Inherit lets threads take locks beside those of another node, until drop ends those, or forget.
	Inherit(locks []handoff.Lock, is func(thread uint32) bool) (drop func(context.Context) error, forget func())
	// Runs keeps writers away from the programs of restored threads.
	Runs(programs []ids.Inode, is func(thread uint32) bool)
	// Stays and Arriving give a restored job's inotify watches the events that it has missed; see watch.Service.
	Stays(job ids.Job, self ids.Node) []change.Stay
	Arriving(job ids.Job, left clock.Instant, stays []change.Stay, has func(pid int) bool) (restored func())
	// Reopen opens a file that was passed.
	Reopen(ctx context.Context, mount string, ino ids.Inode, write bool) (*os.File, error)
}

// Request asks a job's node to move it.
type Request struct {
	Job     ids.Job  `cbor:"1,keyasint"`
	To      ids.Node `cbor:"2,keyasint"`
	UID     uint32   `cbor:"3,keyasint"` // who asks
	Method  Method   `cbor:"4,keyasint,omitempty"`
	Receipt []byte   `cbor:"5,keyasint,omitempty"` // by which To was chosen
	Reason  string   `cbor:"6,keyasint"`
	Unasked bool     `cbor:"7,keyasint,omitempty"`  // nobody has named this job: unless Drains is set, it keeps its files or stays
	Drains  bool     `cbor:"30,keyasint,omitempty"` // it is to need nothing of this node afterwards
}

// Moved says how a job has moved.
type Moved struct {
	From        ids.Node        `cbor:"1,keyasint"`
	To          ids.Node        `cbor:"2,keyasint"`
	Incarnation ids.Incarnation `cbor:"3,keyasint"`
	Method      Method          `cbor:"4,keyasint"`
	Why         string          `cbor:"5,keyasint"` // that method
	Freeze      time.Duration   `cbor:"6,keyasint"` // from before it stood still until after it ran again
	Total       time.Duration   `cbor:"7,keyasint"` // until nothing of it was on the old node
	Bytes       int64           `cbor:"8,keyasint"`
	Needs       ids.Node        `cbor:"9,keyasint,omitempty"`  // another node, whose files it has
	Warnings    []string        `cbor:"10,keyasint,omitempty"` // how the move may change the job's result

	Rounds int `cbor:"110,keyasint,omitempty"` // of pre-copy, before the processes were frozen
}

// Response is the answer to a Request.
type Response struct {
	Moved   Moved          `cbor:"1,keyasint"`
	Refused *proto.Refusal `cbor:"2,keyasint,omitempty"` // by the new node: another may do better
}

// TellRequest forwards to a job's new node a signal that has reached the old one.
type TellRequest struct {
	Job  ids.Job     `cbor:"1,keyasint"`
	Tell shim.ToShim `cbor:"2,keyasint"`
}

// pagesReq is the first message of streamPages.
type pagesReq struct {
	Job  ids.Job `cbor:"1,keyasint"`
	Move uint64  `cbor:"2,keyasint"`
}

// toTarget is a message of the source. One field is set.
type toTarget struct {
	Proposal *Proposal `cbor:"1,keyasint,omitempty"`
	Piece    *piece    `cbor:"2,keyasint,omitempty"` // with its bytes as the frame's body
	Packed   *Packed   `cbor:"3,keyasint,omitempty"`
	State    bool      `cbor:"90,keyasint,omitempty"` // the frame's body continues the state of a live task
	Yours    bool      `cbor:"4,keyasint,omitempty"`
	Start    bool      `cbor:"110,keyasint,omitempty"` // the source no longer takes the job back on its own

	Pages *precopy.Update `cbor:"111,keyasint,omitempty"` // with their contents as the frame's body
}

// Proposal describes a job to a target while the job still runs.
type Proposal struct {
	Record jobstate.Job   `cbor:"1,keyasint"` // as it is to be at the new node
	GID    uint32         `cbor:"2,keyasint"`
	Stdio  [3]uint8       `cbor:"3,keyasint"`
	Temp   []byte         `cbor:"4,keyasint,omitempty"` // its TMPDIR
	Limit  int64          `cbor:"5,keyasint,omitempty"` // its --timeout, in nanoseconds
	CPU    []byte         `cbor:"6,keyasint"`           // criu.Abilities
	Holds  inspect.Survey `cbor:"7,keyasint"`
	Mount  string         `cbor:"8,keyasint"`            // of the tree
	Lends  *jobstate.Root `cbor:"30,keyasint,omitempty"` // the old node's files, for a new one whose own do not do
	Live   *LiveProposal  `cbor:"90,keyasint,omitempty"`
	Wears  []usedID       `cbor:"20,keyasint,omitempty"`
	Batch  *proto.Batch   `cbor:"40,keyasint,omitempty"`

	// KeepsCopy is always set: a target of release 0.5 follows the rules in claim.go only then.
	KeepsCopy bool `cbor:"110,keyasint,omitempty"`
}

// Packed follows the last piece, and holds the state that is not in the images.
type Packed struct {
	Holds   inspect.Survey `cbor:"1,keyasint"`
	Lazy    bool           `cbor:"2,keyasint,omitempty"`
	Locks   []handoff.Lock `cbor:"3,keyasint,omitempty"` // with the processes' numbers in the job
	Pipes   [3]uint64      `cbor:"4,keyasint"`           // the inodes of its streams
	Streams shim.Streams   `cbor:"5,keyasint"`
	Output  []string       `cbor:"6,keyasint,omitempty"` // the pieces of it that are still kept
	Left    int64          `cbor:"7,keyasint,omitempty"` // of its time, in nanoseconds; 0: it has no limit
	CPU     int64          `cbor:"8,keyasint,omitempty"` // that it has used, in nanoseconds
	Logs    []ids.Inode    `cbor:"9,keyasint,omitempty"` // of its checkpoints
	Stays   []change.Stay  `cbor:"10,keyasint,omitempty"`

	PreCopied bool `cbor:"110,keyasint,omitempty"` // the images lack the memory that has come as Pages
}

// toSource is a message of the target. One field is set, except for those that accompany another.
type toSource struct {
	Fits    bool           `cbor:"1,keyasint,omitempty"`
	Lazy    bool           `cbor:"2,keyasint,omitempty"` // with Fits: memory can follow
	Ready   bool           `cbor:"3,keyasint,omitempty"` // it is restored, and does not run
	Runs    bool           `cbor:"4,keyasint,omitempty"`
	Whole   bool           `cbor:"5,keyasint,omitempty"` // it has all its memory
	Refused *proto.Refusal `cbor:"6,keyasint,omitempty"` // nothing is left of it here
	Spent   bool           `cbor:"7,keyasint,omitempty"` // with Refused: it may have run here, or its locks are gone
	Needs   ids.Node       `cbor:"8,keyasint,omitempty"` // with Fits: see Moved

	Claimed bool `cbor:"110,keyasint,omitempty"` // the record says that the job is the target's
	PreCopy bool `cbor:"111,keyasint,omitempty"` // with Fits, for processes: a source of release 0.5 sends memory ahead only then

	Delay time.Duration `cbor:"112,keyasint,omitempty"` // with Whole: for how long after Runs a slow CRIU held the job
}

// criuWork returns the time that a job adds to the limit of a step that handles that many bytes of its memory.
func criuWork(holds *inspect.Survey, memory int64) time.Duration {
	return time.Duration(memory/criuRate)*time.Second + time.Duration(holds.Threads)*criuPerThread + time.Duration(holds.Descriptors)*criuPerDescriptor
}

// criuTime bounds a step of CRIU, given the result of criuWork.
func criuTime(ctx context.Context, work time.Duration) (context.Context, context.CancelFunc) {
	limit := criuLimit + work
	return context.WithTimeoutCause(ctx, limit, errs.E(errs.Timeout, "", "", "CRIU did not finish within %v", limit))
}

// Step is a point of a move, at the old node or the new, at which a test can have something happen.
type Step string

// The steps, in their order.
const (
	StepFits     Step = "fits"     // new: it has a shim for the job, and has not said so
	StepOffered  Step = "offered"  // old: the record has the offer; the job still runs
	StepFrozen   Step = "frozen"   // old: it stands still
	StepDumped   Step = "dumped"   // old: the images are complete
	StepReceived Step = "received" // new: it has them
	StepRestored Step = "restored" // new: the processes are there
	StepYielded  Step = "yielded"  // old: it is about to say Yours
	StepYours    Step = "yours"    // new: it has heard that
	StepTaken    Step = "taken"    // new: the record says so
	StepComplete Step = "complete" // new: the processes are about to run
	StepRuns     Step = "runs"     // new: they do, and their memory may be still to come

	// Pre-copy has this step before offered. A live task has it after offered, and lacks frozen and received.
	StepCopying Step = "copying" // new: the first memory has arrived

	// Of a checkpoint, beside frozen and dumped; and of its restore, beside restored and complete.
	StepWritten Step = "written"  // its pages are in the tree, its manifest is not
	StepPutBack Step = "put-back" // the job's files are, and the old log is still there
)

// Reach calls Config.Reach, if that is set.
func (m *Service) Reach(s Step) {
	if m.cfg.Reach != nil {
		m.cfg.Reach(s)
	}
}

// ToAPI returns a move as the API shows it.
func (m *Moved) ToAPI() *api.MigrateResponse {
	return &api.MigrateResponse{From: uint64(m.From), To: uint64(m.To), Incarnation: uint64(m.Incarnation), Method: string(m.Method), Why: m.Why,
		Freeze: durationpb.New(m.Freeze), Total: durationpb.New(m.Total), Bytes: m.Bytes, Needs: uint64(m.Needs), Warnings: m.Warnings}
}
