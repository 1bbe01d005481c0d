// Package driver defines how a node executes a job. The agent decides whether a job may run, for how long and
// whether it restarts. A Driver only starts, signals, waits for and recovers the job's Task.
//
// Each driver is a package below this one; driver/process runs Linux processes. To add a driver, implement
// Driver and Task, and list it in drivers.go of package agent. A job's launch specification selects the driver
// by name. A Task may also implement Recyclable, Confinable, Pausable, Suspendable, Broadcaster, Batch, Migratable, Live, Machine and Container;
// the agent does without the features of those that it lacks.
//
// A task goes through these calls, of which all but Reap may be omitted after a failure:
//
//	NewTask ─► Create ─► Start ─► Wait ─► Reap
//	                    Recover ─┘
package driver

import (
	"context"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/waits"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/devfilter"
)

// Driver executes jobs in one way. Its methods may be called concurrently.
type Driver interface {
	// Open prepares the node. It is called first.
	Open() error
	// Recover returns the task of a detached job that an earlier daemon started, and whether it is still
	// alive. It is called between Open and Serve. Wait reports the result of a task that has ended meanwhile.
	Recover(id ids.Job, dir string, h Handle) (t Task, alive bool)
	// Serve removes what no recovered task uses and starts the driver's background work, which ends with ctx.
	Serve(ctx context.Context)
	// NewTask returns a task that holds no resources yet. The task of a detached job writes its output to
	// the job's directory (package logs) and outlives the daemon. For an attached job, dir is empty.
	NewTask(id ids.Job, dir string) Task
	// Check reports whether this node has what the program needs, without starting it. If not, the error
	// is a *StartError.
	Check(id ids.Job, spec *Spec) error
	// Prewarm says that this is a good time to prepare for further jobs. It may block.
	Prewarm()
	// Close releases the driver after Serve's context has ended. Detached tasks keep running.
	Close()
}

// Task is one incarnation of a job on this node. One goroutine calls Create, Start, Wait and Reap. The other
// methods may be called concurrently and at any time, even before Create.
type Task interface {
	// Create allocates the task's sandbox. It returns the ring buffers of the standard streams, which the
	// caller closes. A task that is never started ends with the daemon.
	Create() (*ringbuf.Set, error)
	// Start starts the program and returns when it runs. After a *StartError the task ends by itself;
	// after any other error the caller kills it.
	Start(spec *Spec) (Started, error)
	// Signal delivers a signal or a terminal event. Those that arrive before the program runs are queued.
	Signal(jobapi.Tell) error
	// Renew extends the lease of Spec.Lease.
	Renew(until clock.Instant) error
	// Kill ends the program and everything that it has started. It does not wait.
	Kill()
	// Wait waits for the program's end, and calls stopped each time that an attached program is stopped. It
	// fails only if ctx ends first, which leaves a detached task for the next daemon.
	Wait(ctx context.Context, stopped func(*jobapi.Stopped)) (Exit, error)
	// Reap waits until nothing of the task is left, or until giveUp is closed, and frees its resources. It
	// returns the CPU time that the task used, or 0 if that is unknown. It may be called again.
	Reap(giveUp <-chan struct{}) time.Duration
	// Done is closed when the program and everything that it started have ended, by Wait or by Reap.
	Done() <-chan struct{}
	// Handle returns what the next daemon needs to find the task.
	Handle() Handle
	// PID returns a process of this machine that contains the task, or 0 if the task has no sandbox.
	PID() int
	// CPU returns the CPU time used so far.
	CPU() time.Duration
	// Usage returns the resident memory in bytes, and whether the program is stopped. It costs more than CPU.
	Usage() (rss int64, stopped bool)
}

// Spec says what to start, and as whom.
type Spec struct {
	Program  jobapi.Program
	User     idmap.IDs    // this node's IDs
	Root     *Root        // nil: the node's files
	Grafts   []shim.Graft // mounted into Root
	Limits   jobstate.Limits
	Network  *jobstate.Network // nil: the node's
	Provider Task              // whose namespace a shared Network is
	Server   bool              // it is a replica of a service

	Incarnation ids.Incarnation // of the job

	Options  []byte     // proto.Launch.Options
	Incoming []byte     // from Live.Describe: the task does not run, but waits for Receive
	Files    []*os.File // a process inherits them, as Program.Pipes says or else from shim.FirstFile on; the caller closes them

	// View is a detached mount that replaces the one at its Name for the task; the caller closes it.
	View *os.File
	// Isolated, with View, discards the task's changes to all other files.
	Isolated bool
	// Binds, if there are any, are all that the task sees of the shared file system.
	Binds []jobapi.Bind

	// Lease is when the task must stop running unless it is renewed, even if the daemon hangs or is gone; 0: never.
	// An attached task dies then. A detached one is frozen until the next renewal.
	Lease clock.Instant
	// Secrets are files for the task alone, by name. They must not reach a disk.
	Secrets map[string][]byte
	// Note is opaque. An attached task keeps it for the next daemon.
	Note []byte

	Remote bool             // the job was submitted on another node
	Check  bool             // first do what Driver.Check does, because another node may be asked
	Like   *jobapi.Likeness // see Started.Unlike
}

// Root is a directory that replaces the node's root file system.
type Root struct {
	Dir   string
	Named bool // the user named it and must be able to reach it
	Fixed bool // it is read-only
	// Layered says that it is an image from a registry, over which the job gets a writable layer.
	Layered bool
	Mounts  *mounts.Set // only if Layered

	// Users and Groups map the IDs in its account files to this node's, where they differ.
	Users, Groups map[uint32]uint32
}

// Started is the result of Task.Start.
type Started struct {
	Size int64 // of the program's file; 0: unknown
	// Unlike is a path that does not match Spec.Like. The program has not started then, and the caller
	// calls Start again without Like.
	Unlike string
}

// StartError explains to the user why a program cannot start.
type StartError struct {
	Text  string
	Code  int  // exit code
	Lacks bool // this node lacks something that another may have
	Cwd   bool // the working directory is the problem
}

func (e *StartError) Error() string { return e.Text }

// Exit is the result of Task.Wait.
type Exit struct {
	Status  *Status // nil: the task was killed, or its lease expired
	Starved bool    // the kernel killed one of its processes for lack of memory
	// OverLimit says that the lack was due to Spec.Limits. The driver has then ended the whole task, unless it
	// was told to Spare it.
	OverLimit bool
	// SinceKill is how long before the task's end the latest such kill was noticed; 0: unknown.
	SinceKill time.Duration
	// Peak is the most memory that the task was seen to use, in bytes, without the page cache; 0: unknown.
	Peak int64

	// Draining is set if the task remains in order to deliver its output. It is closed if the task dies.
	// The caller kills and reaps the task, or recycles it, when the output has been delivered.
	Draining <-chan struct{}
}

// Status says how a program ended.
type Status struct {
	Code, Signal int
	CPU          int64    // nanoseconds
	Peak         int64    // bytes of memory
	Taken        *int64   // bytes of input read, if known
	Stragglers   bool     // it succeeded with a Spec.View, or exited as a jobapi.Child, but other processes had to be killed
	Leftovers    []string // it succeeded, and processes of these names were then killed
	Problem      string   // why it has failed, whatever Code is
}

// Handle identifies a task across daemon restarts. The agent stores it with the job. Start times are in
// clock ticks after boot, and distinguish processes with the same PID.
type Handle struct {
	PID, Program      int           // the sandbox and the program, in the daemon's namespace; 0: unknown
	Born, ProgramBorn uint64        // their start times; 0: unknown, or in an earlier boot
	PastCPU           time.Duration // CPU time of the sandbox that is not the job's
}

// Freezable is a Task that offers more control over the freeze at the end of a lease.
type Freezable interface {
	// RunUntil freezes an attached task at that time, even without a daemon. A later time thaws it. Calls
	// before Start has returned may be lost.
	RunUntil(clock.Instant) error
	// InheritedLease returns the end of the lease that a recovered task has, or 0 if that is unknown.
	InheritedLease() clock.Instant
}

// Recyclable is a Task whose sandbox can serve another job.
type Recyclable interface {
	// Recycle replaces Kill and Reap for a draining task whose streams are closed.
	Recycle()
}

// Networked is a Task that can have its own network.
type Networked interface {
	// OwnNetwork precedes Create or CreateFresh. Task.PID is then in a new, empty network namespace, which another
	// job gets only by JoinNetwork.
	OwnNetwork()
	// JoinNetwork precedes Create instead. enter calls its argument on a thread in the namespace in which the task is to be born.
	JoinNetwork(enter func(start func() error) error)
}

// Confinable is a Task that can be kept from devices.
type Confinable interface {
	// DenyDevices follows Create or CreateFresh. No process of the task can then open the devices, and its sandbox serves
	// no other job. After an error the task can still start.
	DenyDevices([]devfilter.Device) error
}

// Pausable is a Task that can wait while the shared file system is unmounted between two daemons.
type Pausable interface {
	// Pause freezes a detached task and takes the mount from it. The error says why the task cannot wait,
	// and may leave it frozen.
	Pause() error
	// Paused reports whether this daemon or an earlier one has paused the task.
	Paused() bool
	// Unpause gives the task the new mount and thaws it.
	Unpause() error
}

// Suspendable is a Task that can be frozen in place, unnoticed by its processes. Kill ends a suspended task too,
// and so does the end of its lease. A task must not be suspended during a dump.
type Suspendable interface {
	// Suspend returns when no process of the task runs. After an error the task keeps running.
	Suspend() error
	// Suspended reports whether this daemon or an earlier one has suspended the task.
	Suspended() bool
	// Continue undoes Suspend.
	Continue() error
}

// Broadcaster is a Task whose processes can be signalled singly.
type Broadcaster interface {
	// SignalFirst signals only the program's first process, and SignalOthers all processes but that.
	SignalFirst(sig int) error
	SignalOthers(sig int) error
}

// Batch is a Task whose processes the agent can divide into steps. PIDs are those of the daemon's namespace.
type Batch interface {
	Broadcaster
	// Processes lists the program and all that it has started, the program first.
	Processes() []int
	// Linger lets the other processes outlive the program by up to limit. Wait then waits for them too.
	Linger(limit time.Duration) error
	// Terminate is Linger, and also has the processes that outlive the program get TERM when it ends. The later call counts.
	Terminate(limit time.Duration) error
	// Spare lets the task continue when the kernel kills one of its processes for exceeding the memory limit.
	// A recovered or restored task must be told again, before Wait.
	Spare()
	// Enclose returns a step of the task. If the step is new, a process becomes a member, with the process groups that it has started.
	// A PID of 0 names no process.
	Enclose(step uint32, pid int) (Step, error)
}

// Step is a set of a task's processes, which their children cannot leave.
type Step interface {
	Processes() []int
	// CPU returns the time that they have used in the step.
	CPU() time.Duration
	// OverLimit reports whether the task's memory limit has killed a process since Enclose.
	OverLimit() bool
	// Remove frees the step. It returns false while that has processes.
	Remove() bool
}

// Migratable is a Task whose processes CRIU can dump and restore. Migrations and checkpoints both need it;
// package migrate is its only user.
type Migratable interface {
	Task

	// Locate says where the task's processes are found, without disturbing them.
	Locate() (inspect.Job, error)
	// Connect is like Locate, and also opens the channel that directs a dump or a restore.
	Connect() (*shim.Door, inspect.Job, error)
	// Waits returns the keeper of the task's interrupted system calls.
	Waits() *waits.Keeper
	// Cgroups returns the directories of the task's cgroups and of their ancestors.
	Cgroups() []string
	// OverLimit reports whether the task's memory limit has killed one of its processes.
	OverLimit() bool
	// ReservePIDs keeps this node from reusing PIDs of a job that has moved away, until that job ends.
	ReservePIDs(pids []int)

	// The following methods replace Create and Start for a task that is restored.

	// CreateFresh is like Create, but never reuses a sandbox, whose threads may have PIDs that the job needs.
	CreateFresh() (*ringbuf.Set, error)
	// Expect prepares the sandbox for the restore. terminal is the number of the job's terminal.
	Expect(spec *Spec, terminal int) error
	// Restored identifies the restored program by its PID in the task, and sets the CPU time used so far.
	Restored(program int, cpu time.Duration)
	// Resume hands the restored processes to the sandbox. They run when CRIU releases them.
	Resume(door *shim.Door, streams shim.Streams, lease clock.Instant, note []byte) error
	// Running says that they do, and delivers the queued signals.
	Running()
}

// StartTimeout bounds Task.Start and Driver.Check, so that a working directory on an unresponsive file server
// does not hold the caller forever. A longer patience replaces it.
const StartTimeout = 20 * time.Second

// Patience returns the cluster's patience. Nil means 0.
type Patience func() time.Duration

// AtLeast returns the limit for a wait whose failure would cost a job.
func (p Patience) AtLeast(least time.Duration) time.Duration {
	if p == nil {
		return least
	}
	return max(least, p())
}

// MaxQueued bounds the signals that wait for a program that is starting or moving.
const MaxQueued = 64
