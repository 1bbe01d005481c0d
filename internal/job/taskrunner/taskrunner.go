// Package taskrunner is the part of `unum each` that runs on the executing nodes. One job per node,
// the worker, starts all commands assigned to that node, so the cost of a job (shim, namespaces and
// an entry in the cluster state) is paid once per node.
//
// A job array is what one `unum each` runs. A task is its numbered command for one input line, and a
// done message reports how the task ended. A node that lacks what a task needs declines it without
// starting it, and another node runs it.
//
// Invariants: a worker never leaves a task's process group behind. It sends done only after all of the
// task's output and, if the receiver is on another node, after the task's writes to the shared file
// system are flushed (package agent, Settle).
//
// The worker is part of the front end binary, which already runs under every job, so the caller need
// not know its path on the executing node.
package taskrunner

import "time"

// Name is what the light binary is called where it is a worker: its Argv[0], before the
// template of the commands, so that unum ps shows what the job does.
const Name = "unum-each"

// Self is the light binary itself, for a program that it starts.
const Self = "/proc/self/exe"

// Version is the version of what client and worker say. A worker refuses another.
const Version = 1

// Frames on the worker's stdin and stdout. The end of its stdin says that no task will
// come any more.
const (
	FrameConfig byte = 1 // to it: Config, first
	FrameTask   byte = 2 // to it: Task; the line is the body
	FrameSignal byte = 3 // to it: Signal, for all tasks
	FrameOutput byte = 4 // from it: Output; the data is the body
	FrameDone   byte = 5 // from it: Done
	FrameTold   byte = 6 // from it: Signal, that somebody sent to the worker
	FramePaused byte = 7 // from it: Signal, when it has passed on SIGTSTP
)

// Config is the same for all tasks of a sweep.
type Config struct {
	Version int      `cbor:"1,keyasint"`
	Argv    [][]byte `cbor:"2,keyasint,omitempty"` // the template; none: the line is a shell's
	Timeout int64    `cbor:"3,keyasint,omitempty"` // nanoseconds for each task; 0 is none
	Settle  bool     `cbor:"4,keyasint,omitempty"` // make safe what a task wrote before its done
	Same    bool     `cbor:"5,keyasint,omitempty"` // stdout and stderr are one stream, which keeps their order
	Away    bool     `cbor:"6,keyasint,omitempty"` // the sweep was begun on another node
	Check   bool     `cbor:"7,keyasint,omitempty"` // without Settle: only ask whether it has lost a file
}

// Task asks for a command.
type Task struct {
	N    uint64 `cbor:"1,keyasint"`
	Last bool   `cbor:"2,keyasint,omitempty"` // no other node is to be asked: it is run, whatever is missing
}

// Signal is a signal's number.
type Signal struct {
	Signal int `cbor:"1,keyasint"`
}

// Output is a piece of what a task writes.
type Output struct {
	N  uint64 `cbor:"1,keyasint"`
	FD uint8  `cbor:"2,keyasint"` // 1 or 2
}

// Done says how a task ended.
type Done struct {
	N      uint64        `cbor:"1,keyasint"`
	Code   int           `cbor:"2,keyasint,omitempty"` // as unum run would have it
	Signal int           `cbor:"3,keyasint,omitempty"`
	Text   string        `cbor:"4,keyasint,omitempty"` // a sentence, when it was not started
	Failed bool          `cbor:"5,keyasint,omitempty"` // by Unum, not by itself: Text says why
	Took   time.Duration `cbor:"6,keyasint,omitempty"`
	CPU    time.Duration `cbor:"7,keyasint,omitempty"`
	Lacks  bool          `cbor:"8,keyasint,omitempty"` // it was not begun: the node does not have what it needs
}
