package proto

import (
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// The lease of an attached job. Patience extends it: see jobapi.Lease and jobapi.GiveUpAfter.
const (
	LeaseTerm = jobapi.MinLease                // how long a job without patience lives after its node last asked its home with success
	LeaseBeat = 500 * time.Millisecond         // between two such questions
	Silence   = LeaseTerm + jobapi.LeaseMargin // how long a home waits for one until it closes the connection
)

// DialTimeout bounds the opening of a control stream.
const DialTimeout = 3 * time.Second

// AskTimeout bounds a question to another node about its jobs.
const AskTimeout = 2 * time.Second

// HelloTimeout is how long the first message of a stream may take.
const HelloTimeout = 10 * time.Second

// CommitTimeout bounds a synchronous report to the cluster state.
const CommitTimeout = 10 * time.Second

// FlushTimeout bounds the flush of a job's writes, like any operation on the shared file system.
const FlushTimeout = 20 * time.Second

// OverTimeout bounds one query whether an incarnation has ended. The node is usually unresponsive.
const OverTimeout = time.Second

// OverRetry is the pause between such queries. The session that they wait for ends within seconds.
const OverRetry = 100 * time.Millisecond

// RetryPause is the first pause before a node is asked again about a job that it does not have yet.
const RetryPause = 50 * time.Millisecond

// KillTimeout bounds the wait for killed processes, which may be blocked in the kernel or held by a tracer.
const KillTimeout = 5 * time.Second

// MaxReason bounds, in bytes, a stored explanation such as why nodes refused a job.
const MaxReason = 1 << 10

// ListArgv bounds the command lines in an answer about jobs, in bytes, and so the names,
// the directories, and what differs: the jobs share it.
const ListArgv = 1 << 20

// KeptArgv bounds the command line of an ended job that is remembered, in bytes.
const KeptArgv = 4 << 10

// Between nodes, in the record and in checkpoints users and groups have their tree numbers (package
// people). Local ones are those of a caller until Home.Run, and those of a job's processes.

// SureLimit is how long a node that is offered a job waits for a new account of its own to be in the
// table. The home, which hears nothing meanwhile, asks again or elsewhere.
const SureLimit = time.Second

// RecordTimeout bounds a look at a job's record in the cluster state, by somebody who will look again.
const RecordTimeout = 200 * time.Millisecond

// RestartPause is the least time between the beginnings of two incarnations of a job.
const RestartPause = time.Second

// MaxName bounds a command's name and each of its paths, in bytes.
const MaxName = 4096

// MaxSignal is the kernel's highest signal number.
const MaxSignal = 64

// WaitPoll is how long a node holds one call of MethodWait open. Callers ask again.
const WaitPoll = 10 * time.Second

// ObstacleTime is for how long a node looks whether its jobs can move, for one list. The jobs that it
// has not reached by then get no verdict.
const ObstacleTime = 10 * time.Second
