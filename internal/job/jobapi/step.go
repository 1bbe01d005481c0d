package jobapi

import "github.com/unum-os/unum/internal/cluster/jobstate"

// VerbStep is the verb by which srun reports the start and the end of its step. The daemon finds the job from the
// caller's ancestors, and ignores a caller outside a queued job. After an error of class Stale, srun tries again.
//
// srun keeps no connection in between, because that would prevent a checkpoint.
const VerbStep = "step"

// StepReport is the request of VerbStep. It has no answer.
type StepReport struct {
	Step  jobstate.Step `cbor:"1,keyasint"` // the daemon sets nodes, times and usage
	Hosts []string      `cbor:"2,keyasint,omitempty"`
	// Signal, if not 0, reports nothing, but has the daemon send this signal to the tasks of a step with Relays.
	Signal int `cbor:"3,keyasint,omitempty"`
}

// RankName is the name of each process that runs one task of a step for mpirun.
const RankName = "unum-rank"

// AllocationVariable, in the environment of an attached command for a named node, holds the ID of the queued job whose
// resources the command uses. With limits of its own, the command is a part of that job. Without, it is the session of
// an interactive job, and gets that job's limits and variables. The program does not see the variable.
const AllocationVariable = "UNUM_ALLOCATION"

// VerbGather is the verb by which the parts of a step exchange data, at the daemon of srun's node (package gather).
// The answer is a list of byte strings, by index.
const VerbGather = "gather"

// Gather is the request of VerbGather.
type Gather struct {
	Name   string `cbor:"1,keyasint"`
	Index  int    `cbor:"2,keyasint,omitempty"`
	Count  int    `cbor:"3,keyasint"`
	Data   []byte `cbor:"4,keyasint,omitempty"`
	Peek   bool   `cbor:"5,keyasint,omitempty"` // contribute nothing, and get an empty list unless the meeting is complete
	AtHome bool   `cbor:"6,keyasint,omitempty"` // the caller is in a part, whose home is srun's node
}
