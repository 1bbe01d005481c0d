package proto

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// MethodSignal signals some of a job's processes. Its request is a SignalReq.
const MethodSignal = "job.signal"

// Target selects processes of a queued job.
type Target uint8

// The targets. The first four are those of the control API. No target but ToScript includes an srun, which would
// forward the signal to tasks that have it already.
const (
	ToSteps  Target = 1 // the tasks of all steps
	ToScript Target = 2 // the first process
	ToAll    Target = 3
	ToStep   Target = 4 // the tasks of one step
	ToTasks  Target = 5 // of a step's part on another node: all but the first process, which waits for them
	ToRanks  Target = 6 // likewise, if mpirun has started them: the descendants of each jobapi.RankName
)

// SignalReq signals a job for a user.
type SignalReq struct {
	Job    ids.Job `cbor:"1,keyasint"`
	Signal int     `cbor:"2,keyasint"`
	UID    uint32  `cbor:"3,keyasint"`
	Target Target  `cbor:"4,keyasint"`
	Step   uint32  `cbor:"5,keyasint,omitempty"` // with ToStep
	Grace  int64   `cbor:"6,keyasint,omitempty"` // if the job is being terminated: the nanoseconds that its processes have
}

// MethodGather passes a request of jobapi.VerbGather to a job's home. Its request is a GatherReq.
const MethodGather = "job.gather"

// GatherReq is a user's contribution to a meeting.
type GatherReq struct {
	UID    uint32        `cbor:"1,keyasint"`
	Gather jobapi.Gather `cbor:"2,keyasint"`
}
