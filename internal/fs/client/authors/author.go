package authors

import (
	"fmt"
	"math"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// Job describes an incarnation on this node.
type Job struct {
	ID            ids.Job
	Incarnation   ids.Incarnation
	Sandbox       int  // 0 if it has no processes
	FormerSandbox int  // under the previous daemon, or 0
	Unstarted     bool // its program has not run here yet
	Restartable   bool // only these are fenced, with their steps
	Attached      bool // its caller may hold locks for it
	Local         bool // it gets errors instead of being killed
	Visitor       bool // it comes from another site
	Opaque        bool // the daemon opens or changes files for it, which counts as Outside
	Idle          bool // the daemon has no such work in progress, which only the loss of the session would interrupt
	Kill          func(why string)

	Root            ids.Job // the restartable job that it is a step of, or 0
	RootIncarnation ids.Incarnation
}

// Author is who uses files.
type Author struct {
	serial    uint64
	sandbox   int
	inherited bool                // from an earlier daemon
	forgotten clock.Instant       // harm up to then is not recorded in flags
	job       atomic.Pointer[Job] // set by Registry.Running and Registry.End
	flags     atomic.Uint32
	locked    volumes // where it has asked for locks

	// Guarded by Registry.mu.
	born  uint64 // of the sandbox, once it is refused
	holds int
	slot  *fusefs.Slot // while it is held
}

// Outside stands for the programs that are no jobs, and for the daemon.
var Outside = &Author{serial: 1}

// reservedSerials is the highest serial number that no job gets. Release 0.5 gives 2 a meaning when it takes the mount over.
const reservedSerials = 2

// Orderer writes the logs of groups and ports. It acknowledges only durable changes, so their refusal harms no job or
// shell that has not opened such a log itself.
var Orderer = &Author{serial: math.MaxUint64}

// OrdererThread is the thread ID in Orderer's requests. No real thread has it.
const OrdererThread = math.MaxInt32

// permanent reports whether every daemon has the author, which then needs no slot.
func (a *Author) permanent() bool { return a == Outside || a == Orderer }

func (a *Author) is(flags uint32) bool { return a.flags.Load()&flags != 0 }

// mark sets a flag. The caller holds Registry.mu.
func (a *Author) mark(flag uint32) {
	a.flags.Or(flag)
	a.save()
}

// Sandbox returns the argument for Registry.In.
func (a *Author) Sandbox() int { return a.sandbox }

// Job returns nil unless the author is known to be a job.
func (a *Author) Job() *Job { return a.job.Load() }

// String names the author in messages.
func (a *Author) String() string {
	if j := a.Job(); j != nil {
		return fmt.Sprintf("job %d", j.ID)
	} else if a == Orderer {
		return "the orderer of a group or port"
	}
	return "a program outside jobs"
}

// Ended reports whether its job has ended.
func (a *Author) Ended() bool { return a.is(ended) }

// Check returns an error if the author is refused.
func (a *Author) Check() error {
	if !a.is(refused) {
		return nil
	}
	return errs.E(errs.IO, "", "", "the job's unflushed changes were refused after an outage, and are saved on its node (unum lost list)")
}
