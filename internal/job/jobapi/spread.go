package jobapi

import "github.com/unum-os/unum/internal/cluster/jobstate"

// SpreadAuto, among Program.Spread, stands for the programs that took long in the user's earlier runs.
const SpreadAuto = "auto"

// MaxSpread bounds the names in Program.Spread.
const MaxSpread = 256

// VerbChild replaces Verb for a Program with Child. A daemon that would ignore that field refuses this verb.
const VerbChild = "run child"

// VerbStayed is the verb by which a job reports that it runs a spread program itself. The request is a Stayed, and
// there is no answer. The daemon finds the job from the caller's ancestors.
const VerbStayed = "child stayed"

// Stayed is the request of VerbStayed.
type Stayed struct {
	Program string              `cbor:"1,keyasint"`
	Reason  jobstate.StayReason `cbor:"2,keyasint"`
	Example string              `cbor:"3,keyasint,omitempty"` // the path, word or descriptor at fault
}

// Child marks an invocation of a spread program. On another node, it sees the files of its parent job's node, including /tmp.
type Child struct {
	Program string     `cbor:"1,keyasint"`           // its name in Program.Spread
	Input   *InputFile `cbor:"2,keyasint,omitempty"` // replaces Stdio[0]
	// Spool gives the program a regular file as its output, in which it can seek. Stream 1 carries that after its end.
	Spool bool `cbor:"3,keyasint,omitempty"`
	// SpoolAt is the position of the real file, at which the program's output and stream 1 begin.
	SpoolAt int64 `cbor:"4,keyasint,omitempty"`
}

// InputFile is a regular file that a child's node opens again. Event.Taken says how far the program has moved the offset.
type InputFile struct {
	Path   []byte `cbor:"1,keyasint"`
	Offset int64  `cbor:"2,keyasint,omitempty"`
	// The start fails unless the file still has this size, and this modification time in Unix nanoseconds.
	Size int64 `cbor:"3,keyasint,omitempty"`
	Time int64 `cbor:"4,keyasint,omitempty"`
}

// VerbPipe is the verb that connects a caller with one of Program.Pipes of its running command. The request is a
// PipeRequest. The answer brings a socket, on which package pipes speaks.
const VerbPipe = "pipe"

// PipeRequest is the request of VerbPipe.
type PipeRequest struct {
	Job   uint64 `cbor:"1,keyasint"`
	Node  uint64 `cbor:"2,keyasint"`
	Index int    `cbor:"3,keyasint,omitempty"` // in Program.Pipes
}

// Kinds of a Forwarded pipe.
const (
	PipeIn     uint8 = 1 // the program reads it
	PipeOut    uint8 = 2 // the program writes to it
	PipeTokens uint8 = 3 // make's job server
	PipeAlias  uint8 = 4 // it is the same pipe as another descriptor, and needs no connection
)

const (
	// MaxPipes bounds Program.Pipes.
	MaxPipes = 8
	// MaxPipeFD is the highest descriptor that can be forwarded.
	MaxPipeFD = 255
)

// Forwarded is a pipe that a program inherits besides its standard streams.
type Forwarded struct {
	Kind uint8 `cbor:"1,keyasint"`
	FD   int   `cbor:"2,keyasint"`
	Back int   `cbor:"3,keyasint,omitempty"` // with PipeTokens: the descriptor through which tokens return; with PipeAlias: the other one
}

// Descriptors returns the program's descriptors for the pipe.
func (f Forwarded) Descriptors() []int {
	if f.Kind == PipeTokens {
		return []int{f.FD, f.Back}
	}
	return []int{f.FD}
}

// Valid reports whether a node can provide the pipe.
func (f Forwarded) Valid() bool {
	for _, fd := range f.Descriptors() {
		if fd < 3 || fd > MaxPipeFD {
			return false
		}
	}
	return PipeIn <= f.Kind && f.Kind <= PipeAlias
}
