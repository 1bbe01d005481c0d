package proto

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// LocalJobs is what a home needs from the jobs on its own node, because a command may be started inside one of them.
// That job is the command's parent. A parent of 0, or one that does not run on this node, has no effect.
type LocalJobs interface {
	// Enclosing returns the record of the job that a process belongs to, or nil. Class Stale: ask again, because the
	// daemon has not adopted its jobs yet.
	Enclosing(pid int) (*jobstate.Job, error)
	// InBorrowingJob reports whether a process belongs to a job that must yield to the node's owner.
	InBorrowingJob(pid int) bool
	// RootOf returns the root file system of a user's job; nil if the job has this node's files.
	RootOf(parent ids.Job, uid uint32) *jobstate.Root
	// RefreshRoot has a job see what its command has done to the files of a third node.
	RefreshRoot(parent ids.Job)
	// BindCaller records in c which restartable job has started the command, perhaps indirectly.
	BindCaller(c *jobstate.Caller, parent ids.Job)
	// Permit returns ToNode.Permit for the commands of a job.
	Permit(parent ids.Job) time.Duration
	// CommandLost restarts the parent of an attached command that an outage has destroyed, if the outage was the
	// parent's too. It returns when that job's processes are dead.
	CommandLost(LostCommand)
	// AddPart makes a command a part of the job in whose allocation it runs. It returns nil if there is no such job.
	AddPart(PartRequest) Part
	// PlaceChild makes an invocation of a spread program a part of its parent job, or says why it stays on this node.
	// If the request has no node, one of the job's allocation is chosen, or else what cheapest returns; 0 is none.
	PlaceChild(r PartRequest, cheapest func(jobstate.Demand) ids.Node) (ChildPlace, jobstate.StayReason)
	// CountChild adds an invocation to its parent's jobstate.Local.Spread.
	CountChild(parent ids.Job, c jobstate.SpreadCount)
	// ReportStep applies the report of an srun with the given PID and local UID. resolve finds a node by its name.
	ReportStep(pid int, uid uint32, r *jobapi.StepReport, resolve func(string) (ids.Node, error)) error
	// PermitAddress refuses a user who may not have the given address on the LAN, or any if that is "".
	PermitAddress(ctx context.Context, uid uint32, fromClient bool, address string) error
	// Fenced reports whether node n can no longer run a job's incarnations up to the given one, nor commit their writes.
	Fenced(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool
}

// LostCommand describes an attached command that ended with its node, its lease or its node's session.
type LostCommand struct {
	Parent    ids.Job
	UID       uint32
	Node      ids.Node      // on which it ran
	Contact   clock.Instant // when that node was last heard
	MayBeStep bool          // it has the form of a gang's step
	Why       string
}

// PartRequest describes an attached command that names an allocation.
type PartRequest struct {
	Job                ids.Job // the command
	Allocation, Parent ids.Job
	UID                uint32
	Node               ids.Node // on which it runs
	Caller             int      // the PID of its front end
}

// ChildPlace is where an invocation of a spread program is to run.
type ChildPlace struct {
	Part       Part
	Node       ids.Node
	Allocation ids.Job         // the parent, if that is queued
	Limits     jobstate.Limits // its share of that allocation
}

// Part is a command that belongs to a job on this node: a child, or one of srun or an MPI launcher within the job's allocation.
type Part interface {
	// Ended adds the command's usage to the job.
	Ended(*Ending)
	// Forget removes the command from the job.
	Forget()
	// Abandon is Forget for a command whose caller has gone. It takes effect once its node has had time to kill it.
	Abandon()
}
