package proto

import (
	"cmp"
	"fmt"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
)

// Stream services and methods of the endpoint.
const (
	StreamJob  = "job"      // control stream of one job
	StreamIO   = "job.io"   // one of its inputs or outputs
	StreamPipe = "job.pipe" // one of its further pipes
	StreamLogs = "job.logs" // output of a detached job
	MethodList = "job.list"
	MethodKill = "job.kill"
	MethodWait = "job.wait"
	MethodOver = "job.over"
	// MethodPresent has no request or response. It fails on a node without a session with the shared file system.
	MethodPresent = "job.present"

	MethodForget = "job.forget"
	MethodFits   = "job.fits"

	MethodAbandoned = "job.abandoned"
)

// ToNode is a message of the home. One field is set, but for those of a jobapi.Tell.
type ToNode struct {
	Launch *Launch        `cbor:"1,keyasint,omitempty"`
	Signal int            `cbor:"2,keyasint,omitempty"`
	Window *jobapi.Window `cbor:"3,keyasint,omitempty"`
	Front  bool           `cbor:"9,keyasint,omitempty"`
	Turn   int            `cbor:"10,keyasint,omitempty"`
	Echo   int64          `cbor:"4,keyasint,omitempty"` // the time the manager sent
	Gone   uint8          `cbor:"5,keyasint,omitempty"` // nobody reads this descriptor's output any more
	Again  *Reattach      `cbor:"6,keyasint,omitempty"` // the first message of a control stream that takes the place of a broken one
	Fin    *Fin           `cbor:"7,keyasint,omitempty"`
	Done   bool           `cbor:"8,keyasint,omitempty"`  // the caller has everything, or went away
	Seq    uint64         `cbor:"11,keyasint,omitempty"` // as in jobapi.Tell
	Permit int64          `cbor:"12,keyasint,omitempty"` // with Echo, if not 0: nanoseconds for which the caller's job may still run
}

// Reattach names an attached job that runs.
type Reattach struct {
	Job         ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	UID         uint32          `cbor:"3,keyasint"` // whose it must be
}

// AbandonedReq asks a home whether an attached job's caller has given it up. The answer is a bool.
type AbandonedReq struct {
	Job    ids.Job         `cbor:"1,keyasint"`
	UID    uint32          `cbor:"2,keyasint"`
	Caller jobstate.Caller `cbor:"3,keyasint"`
}

// Fin says how long a stream is that has ended.
type Fin struct {
	Stream uint8  `cbor:"1,keyasint"`
	Length uint64 `cbor:"2,keyasint"`
}

// ToHome is a message of the manager. One field is set, but for Differs, Borrows, Pipes and Used.
type ToHome struct {
	Refused *Refusal `cbor:"1,keyasint,omitempty"`
	Started bool     `cbor:"2,keyasint,omitempty"`
	Time    int64    `cbor:"3,keyasint,omitempty"` // the manager's clock, to be returned
	NoInput bool     `cbor:"4,keyasint,omitempty"` // the program closed its input
	End     *Ending  `cbor:"5,keyasint,omitempty"`
	Fin     *Fin     `cbor:"6,keyasint,omitempty"`
	Differs string   `cbor:"8,keyasint,omitempty"`  // with Started: as in jobstate.Job
	Borrows ids.Node `cbor:"30,keyasint,omitempty"` // with Started: the other node whose files it has

	Pipes bool `cbor:"50,keyasint,omitempty"` // with Started: as in jobapi.Event

	Stopped *jobapi.Stopped `cbor:"7,keyasint,omitempty"`

	Used uint64 `cbor:"40,keyasint,omitempty"` // of its input (ringbuf.Use): alone, and with the others, for one may be lost

	Delivered uint64 `cbor:"41,keyasint,omitempty"` // confirms a Seq
	Confirms  bool   `cbor:"42,keyasint,omitempty"` // with Time: this node sends Delivered
	Flushing  bool   `cbor:"43,keyasint,omitempty"` // with Time: the program has ended, and its writes wait for a session
}

// Refusal is an error in a message.
type Refusal struct {
	Class uint8  `cbor:"1,keyasint"`
	Text  string `cbor:"2,keyasint"`
}

// Ending says how a job ended, or why it never began (State 0).
type Ending struct {
	State  jobstate.State `cbor:"1,keyasint,omitempty"`
	Code   int            `cbor:"2,keyasint,omitempty"`
	Signal int            `cbor:"3,keyasint,omitempty"`
	Text   string         `cbor:"4,keyasint,omitempty"`
	Lacks  bool           `cbor:"5,keyasint,omitempty"` // it did not begin: this node does not have what it needs, another may

	Moved *Location `cbor:"6,keyasint,omitempty"` // it has not ended, and goes on there

	Taken   *int64 `cbor:"7,keyasint,omitempty"` // as jobapi.Event's
	Peak    int64  `cbor:"8,keyasint,omitempty"` // bytes of memory that the program has had at most
	Starved bool   `cbor:"9,keyasint,omitempty"` // it was killed for want of memory

	Reason jobstate.Cause `cbor:"10,keyasint,omitempty"`
	CPU    int64          `cbor:"11,keyasint,omitempty"` // nanoseconds
}

// Cause says in a shell's words by which signal a job has ended on a node.
func (e *Ending) Cause(node string) string {
	sig, peak := syscall.Signal(e.Signal), (e.Peak+1<<20-1)>>20
	if e.Starved {
		return fmt.Sprintf("Killed on node %s: out of memory, using %d MiB", node, peak)
	}
	words := sig.String()
	return fmt.Sprintf("%s%s (%s) on node %s, peak memory %d MiB", strings.ToUpper(words[:1]), words[1:], cmp.Or(unix.SignalName(sig), "real-time"), node, peak)
}

// Location says where a job is that has moved.
type Location struct {
	Node        ids.Node        `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
}

// IOHello is the first message of an input or output stream.
type IOHello struct {
	Job         ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	Stream      uint8           `cbor:"3,keyasint"`           // descriptor 0, 1 or 2; a terminal is 0 and 1
	Since       int64           `cbor:"4,keyasint,omitempty"` // the first ToHome.Time of its control stream, which orders the streams
}

// PipeHello is the first message of StreamPipe. Package pipes has the others.
type PipeHello struct {
	Job   ids.Job `cbor:"1,keyasint"`
	UID   uint32  `cbor:"2,keyasint"`           // whose it must be
	Index int     `cbor:"3,keyasint,omitempty"` // in jobapi.Program.Pipes
}

// CopyBuf is the size of one read of a file of output.
const CopyBuf = 64 << 10

// JobInfo is a job as its node sees it now.
type JobInfo struct {
	Record jobstate.Job `cbor:"1,keyasint"`
	CPU    int64        `cbor:"2,keyasint,omitempty"` // nanoseconds
	RSS    int64        `cbor:"3,keyasint,omitempty"` // bytes

	Stopped bool `cbor:"4,keyasint,omitempty"` // all its processes are, as by Ctrl-Z

	Moving string `cbor:"5,keyasint,omitempty"` // how far a move has come; "": it is in none
	// If that was asked for: whether it can move, else why not; and why it should not unasked.
	Stays    string         `cbor:"20,keyasint,omitempty"` // why the balancer lacks consent to move it; only in the answer about one job
	Movable  bool           `cbor:"6,keyasint,omitempty"`
	Obstacle string         `cbor:"7,keyasint,omitempty"`
	Tied     string         `cbor:"8,keyasint,omitempty"`
	Risks    *inspect.Risks `cbor:"9,keyasint,omitempty"`

	Frozen string `cbor:"10,keyasint,omitempty"` // why it is suspended; "": it is not
}

// ListReq asks for the jobs that run on a node, or for one that may have ended there.
type ListReq struct {
	Job   ids.Job `cbor:"1,keyasint,omitempty"`
	Moves bool    `cbor:"2,keyasint,omitempty"` // look whether they can move
}

// ListResp is the answer to a ListReq.
type ListResp struct {
	Jobs []JobInfo `cbor:"1,keyasint"`
}

// KillReq signals a job for a user. Signal 0 only checks that the job runs.
type KillReq struct {
	Job    ids.Job `cbor:"1,keyasint"`
	Signal int     `cbor:"2,keyasint"`
	UID    uint32  `cbor:"3,keyasint"`
}

// WaitReq waits for the end of a job, for a limited time.
type WaitReq struct {
	Job ids.Job `cbor:"1,keyasint"`
}

// WaitResp is the answer to a WaitReq.
type WaitResp struct {
	Known  bool         `cbor:"1,keyasint"` // this node has, or remembers, the job
	Record jobstate.Job `cbor:"2,keyasint"`
}

// OverReq asks a node that no incarnation of a job up to this one runs there, and that
// what it wrote is in the tree or never will be. The answer is empty.
type OverReq struct {
	Job         ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	StepsOnly   bool            `cbor:"9,keyasint,omitempty"` // the job itself has not run on the node
}

// FitsReq asks a node whether it has what a job needs that is to run again. The answer is
// empty, or why not.
type FitsReq struct {
	Launch Launch   `cbor:"1,keyasint"`
	Home   ids.Node `cbor:"2,keyasint"`
}

// ForgetReq has a node forget a job that has ended there, and its output.
type ForgetReq struct {
	Job ids.Job `cbor:"1,keyasint"`
}

// LogsReq is the first message of StreamLogs.
type LogsReq struct {
	Job    ids.Job  `cbor:"1,keyasint"`
	UID    uint32   `cbor:"2,keyasint"`
	Follow bool     `cbor:"3,keyasint,omitempty"`
	From   [2]int64 `cbor:"4,keyasint,omitempty"` // offsets in stdout and stderr

	Copy bool `cbor:"40,keyasint,omitempty"` // of another node's job (package logcopy)

	Times bool    `cbor:"55,keyasint,omitempty"` // merge the streams; a frame's header is its time, in Unix nanoseconds
	Tail  *uint32 `cbor:"56,keyasint,omitempty"` // skip all but this many lines of each stream
}

// Frame types of a logs stream: output of descriptor 1, of 2, the end, a refusal, or a
// part of the output that is not kept any more.
const (
	LogOut  = 1
	LogErr  = 2
	LogEnd  = 3
	LogBad  = 4
	LogGone = 5
)

// Gap is what LogGone says.
type Gap struct {
	Stream  int   `cbor:"1,keyasint"` // 0 is stdout, 1 stderr
	Bytes   int64 `cbor:"2,keyasint"`
	Skipped bool  `cbor:"55,keyasint,omitempty"` // because of LogsReq.Tail
}

// Refuse encodes an error.
func Refuse(err error) *Refusal {
	return &Refusal{Class: uint8(errs.ClassOf(err)), Text: err.Error()}
}

// Err decodes the error.
func (r *Refusal) Err() error { return errs.E(errs.Class(r.Class), "", "", "%s", r.Text) }

// KilledOn returns the end of a job that a node has killed.
func KilledOn(n ids.Node, why string) *Ending {
	return Killed(fmt.Sprintf("the job was killed on node %v: %s", n, why))
}

// Killed returns the end of a job that Unum has killed, with a sentence that explains it.
func Killed(text string) *Ending {
	return &Ending{State: jobstate.Killed, Signal: int(unix.SIGKILL), Text: text}
}
