package jobstate

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// MaxSteps bounds the steps that the cluster state keeps of one job.
	MaxSteps = 64
	// MaxStepName bounds a step's name, in bytes.
	MaxStepName = 32
	// MaxStepNodes bounds Step.Nodes.
	MaxStepNodes = 64
)

// Step is one call of srun in a queued job. Times are Unix nanoseconds.
type Step struct {
	Number    uint32     `cbor:"1,keyasint"`
	Name      string     `cbor:"2,keyasint,omitempty"`
	State     StepState  `cbor:"3,keyasint"`
	Tasks     uint32     `cbor:"4,keyasint,omitempty"`
	CPUs      uint32     `cbor:"5,keyasint,omitempty"` // on all its nodes together
	NodeCount uint32     `cbor:"6,keyasint,omitempty"`
	Nodes     []ids.Node `cbor:"7,keyasint,omitempty"` // the first MaxStepNodes

	Start  int64 `cbor:"8,keyasint"`
	End    int64 `cbor:"9,keyasint,omitempty"`
	Code   int32 `cbor:"10,keyasint,omitempty"` // the highest of its tasks, if Signal is 0
	Signal int32 `cbor:"11,keyasint,omitempty"`
	CPU    int64 `cbor:"12,keyasint,omitempty"` // nanoseconds, on all its nodes
	Peak   int64 `cbor:"13,keyasint,omitempty"` // bytes of memory, on the node where it used most

	// While it runs, only its job's node knows these.
	PID    int       `cbor:"20,keyasint,omitempty"` // of its srun, in the job's namespace
	Fate   StepState `cbor:"21,keyasint,omitempty"` // if set, it ends so, whatever srun reports
	Relays bool      `cbor:"22,keyasint,omitempty"` // mpirun starts its tasks, and must not get their signals
}

// StepState says whether a step runs, or how it ended.
type StepState uint8

// The states. The numbers are used on disk and in the control API.
const (
	StepRunning     StepState = 1
	StepCompleted   StepState = 2
	StepFailed      StepState = 3
	StepCancelled   StepState = 4 // by a user, or because its srun or its job ended first
	StepTimeout     StepState = 5
	StepOutOfMemory StepState = 6
)

// TrimSteps drops steps until at most n are left: completed ones first, then others that have ended, and of each kind
// the oldest. Running steps are dropped last, and only if running is set. It does not change its argument.
func TrimSteps(steps []Step, n int, running bool) []Step {
	for _, goes := range []func(StepState) bool{
		func(s StepState) bool { return s == StepCompleted },
		func(s StepState) bool { return s != StepRunning },
		func(StepState) bool { return running },
	} {
		excess := len(steps) - n
		if excess <= 0 {
			break
		}
		steps = slices.DeleteFunc(slices.Clone(steps), func(s Step) bool {
			drop := excess > 0 && goes(s.State)
			if drop {
				excess--
			}
			return drop
		})
	}
	return steps
}

// storedSteps returns what the cluster state keeps of steps. It enforces all bounds, so no report needs a check.
func storedSteps(steps []Step) []Step {
	steps = slices.Clone(TrimSteps(steps, MaxSteps, true))
	for i := range steps {
		s := &steps[i]
		s.Name, s.Nodes = CutStepName(s.Name), s.Nodes[:min(len(s.Nodes), MaxStepNodes)]
		s.PID, s.Fate, s.Relays = 0, 0, false
	}
	return steps
}

// CutStepName returns valid UTF-8 of at most MaxStepName bytes.
func CutStepName(name string) string {
	return strings.ToValidUTF8(name[:min(len(name), MaxStepName)], "")
}
