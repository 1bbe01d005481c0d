package proto

import (
	"cmp"
	"fmt"
	"runtime"
	"syscall"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/taskrunner"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Launch is the first message of a control stream.
type Launch struct {
	Job         ids.Job          `cbor:"1,keyasint"`
	Incarnation ids.Incarnation  `cbor:"2,keyasint"`
	UID         uint32           `cbor:"3,keyasint"`
	GID         uint32           `cbor:"4,keyasint"`
	Groups      []uint32         `cbor:"5,keyasint"`
	As          *jobstate.Person `cbor:"40,keyasint,omitempty"` // the three before are its Tree
	Program     jobapi.Program   `cbor:"6,keyasint"`
	Detach      bool             `cbor:"7,keyasint,omitempty"`
	Name        string           `cbor:"8,keyasint,omitempty"`
	Timeout     int64            `cbor:"9,keyasint,omitempty"`
	Receipt     []byte           `cbor:"10,keyasint,omitempty"`
	Pinned      bool             `cbor:"11,keyasint,omitempty"` // nobody else is to be asked: its user named the node, or it is the last. Admission does not refuse
	Memory      uint64           `cbor:"12,keyasint,omitempty"` // bytes that it asks for
	Parent      ids.Job          `cbor:"13,keyasint,omitempty"`
	Restart     *jobstate.Demand `cbor:"14,keyasint,omitempty"` // it is to run again where its node is lost: what the next must have
	Declined    string           `cbor:"15,keyasint,omitempty"` // who was asked before, and why they did not take it
	Blind       bool             `cbor:"16,keyasint,omitempty"` // no node seemed to have what it needs: none looks for that, the start shows it
	Wants       *jobstate.Demand `cbor:"17,keyasint,omitempty"` // what a node must have to which it moves
	Every       int64            `cbor:"18,keyasint,omitempty"` // as in jobstate.Local
	From        *Origin          `cbor:"19,keyasint,omitempty"` // it does not begin, but goes on from a checkpoint

	Patience patience.Choice  `cbor:"130,keyasint,omitempty"` // as in jobstate.Spec
	Caller   *jobstate.Caller `cbor:"160,keyasint,omitempty"` // if set, the job starts only after the home's first Echo

	Movable jobstate.Movable `cbor:"210,keyasint,omitempty"`

	Driver  string `cbor:"50,keyasint,omitempty"` // that executes it; "": Linux processes
	Options []byte `cbor:"90,keyasint,omitempty"` // in the driver's own format

	Limits jobstate.Limits `cbor:"60,keyasint,omitzero"`
	Batch  *Batch          `cbor:"61,keyasint,omitempty"` // set for a task of the batch queue
	Guest  bool            `cbor:"62,keyasint,omitempty"` // a borrowing job has started it, so it too yields to a node's owner
	Client ids.Node        `cbor:"63,keyasint,omitempty"` // the client node for which the home acts, or 0

	// Allocation is the queued job whose resources an attached job uses, or 0.
	Allocation ids.Job `cbor:"171,keyasint,omitempty"`

	Replica *jobstate.Replica `cbor:"70,keyasint,omitempty"`

	Net     *jobstate.Network `cbor:"80,keyasint,omitempty"`  // nil: it uses its node's network
	Secrets []string          `cbor:"110,keyasint,omitempty"` // names of secrets of its user, or of its service's owner

	Transaction string `cbor:"120,keyasint,omitempty"` // as in jobapi.Ask

	Root *jobstate.Root `cbor:"30,keyasint,omitempty"`
	// Like, with a Root of the home's: that is for a node only whose own files are not so.
	Like *jobapi.Likeness `cbor:"31,keyasint,omitempty"`
}

// Batch is the part of a submission that only a task's node needs.
type Batch struct {
	// Output has the patterns of the files for stdout and stderr, with Slurm's % codes. Without the first, the output goes to the
	// job's log. Without the second, stderr goes where stdout does.
	Output [2][]byte `cbor:"1,keyasint"`
	Input  []byte    `cbor:"2,keyasint,omitempty"` // pattern of the file for stdin; empty: /dev/null
	Append bool      `cbor:"3,keyasint,omitempty"` // the first run appends too; later runs always do

	Slurm bool `cbor:"4,keyasint,omitempty"` // the task gets the SLURM_ variables that depend on its ID and nodes
	PBS   bool `cbor:"5,keyasint,omitempty"` // and the PBS_ variables

	// Signal is sent Before nanoseconds ahead of the time limit.
	Signal int   `cbor:"6,keyasint,omitempty"`
	Before int64 `cbor:"7,keyasint,omitempty"`
	// ScriptOnly sends it to the program's first process instead of the processes that this has started.
	ScriptOnly bool `cbor:"8,keyasint,omitempty"`

	// Interactive says that the program only holds the allocation, for an attached job that does the work.
	Interactive bool `cbor:"9,keyasint,omitempty"`

	Visit *Visit `cbor:"10,keyasint,omitempty"` // set for another site's job

	// Immobile says why the task must not migrate; "": it may. The task's node sets it.
	Immobile string `cbor:"20,keyasint,omitempty"`
}

// IsScript reports whether the program was written for Slurm or PBS, which never move a job. b may be nil.
func (b *Batch) IsScript() bool { return b != nil && (b.Slurm || b.PBS) }

// SetUser makes the job belong to a caller with those local IDs, given the ID map of the caller's node.
func (l *Launch) SetUser(caller idmap.IDs, m idmap.Map) {
	t := m.ToTree.IDs(caller)
	l.UID, l.GID, l.Groups = t.UID, t.GID, t.Groups
	l.As = &jobstate.Person{Name: m.Name(idmap.User, t.UID), Tree: t, Home: caller, Seen: m.Version}
	for _, g := range IDsOf(t)[1:] {
		l.As.Groups = append(l.As.Groups, m.Name(g.Kind, g.Number))
	}
}

// TypedOn returns the node of the job's caller.
func (l *Launch) TypedOn(home ids.Node) ids.Node {
	if l.Visit() != nil {
		return ids.Link(1).VisitingClient(0) // any that is no member
	}
	return cmp.Or(l.Client, home)
}

// Recorded reports whether the record hears of the job before it begins.
func (l *Launch) Recorded() bool { return l.Restart != nil || l.From != nil }

// Assigned reports whether the incarnation reaches its node through the cluster state, without a caller that waits.
func (l *Launch) Assigned() bool { return l.Incarnation > 1 || l.Replica != nil }

// Checkpointed reports whether the job has a checkpoint from its start on.
func (l *Launch) Checkpointed() bool { return l.Every > 0 || l.From != nil }

// A job is for the processor on which it has begun, whoever looks for its next node.

// PinProcessor makes the job require this node's processor architecture of all later nodes.
func (l *Launch) PinProcessor() {
	here := func(d *jobstate.Demand) *jobstate.Demand {
		var c jobstate.Demand
		if d != nil {
			c = *d
		}
		c.Processor = l.Processor(runtime.GOARCH)
		return &c
	}
	if l.Wants = here(l.Wants); l.Restart != nil {
		l.Restart = here(l.Restart)
	}
}

// Processor returns the architecture that the job's driver or image calls for, and otherwise the given one.
func (l *Launch) Processor(otherwise string) string {
	switch {
	case l.Driver == jobapi.WasmDriver:
		return policy.AnyProcessor
	case l.Root.Layered():
		return l.Root.Processor
	}
	return otherwise
}

// Origin is the checkpoint that somebody has asked to be restored.
type Origin struct {
	Dir   ids.Inode   `cbor:"1,keyasint"`
	Job   ids.Job     `cbor:"2,keyasint"`           // that has made it
	Force *inproc.Who `cbor:"3,keyasint,omitempty"` // who has said that it does not matter what others have seen since
}

// IsWorker reports whether the job is a worker of unum each. That never moves: its sweep counts
// on where it is, and gives a drained node no more tasks.
func IsWorker(r *jobstate.Job) bool {
	return len(r.Spec.Argv) > 0 && string(r.Spec.Argv[0]) == taskrunner.Name
}

// ProcessorOf returns the one that a job which has begun is for, by its demand, which may be nil.
func ProcessorOf(d *jobstate.Demand) string {
	if d == nil || d.Processor == "" {
		return policy.Untold
	}
	return d.Processor
}

// CheckProcessor says so if a job cannot go on here for that reason.
func CheckProcessor(r *jobstate.Job) error {
	if p := ProcessorOf(r.Local.Wants); p != runtime.GOARCH {
		return errs.E(errs.NotSupported, "", "", "%s", policy.OtherProcessor(runtime.GOARCH, p))
	}
	return nil
}

// Visit makes another site's job see what it would at that site.
type Visit struct {
	Job    ids.Job       `cbor:"1,keyasint"`
	Array  batch.Array   `cbor:"2,keyasint"`
	User   string        `cbor:"3,keyasint"`
	Starts uint32        `cbor:"4,keyasint,omitempty"` // before it came
	Binds  []jobapi.Bind `cbor:"5,keyasint"`           // all that it sees of the shared file system

	Parents map[string]Parent `cbor:"6,keyasint,omitempty"` // the directories above its volumes, by path
}

// Parent is what a job's user may do with a directory at the job's own site.
type Parent struct {
	Access uint8 `cbor:"1,keyasint,omitempty"` // 4 read, 2 write, 1 search
	Owned  bool  `cbor:"2,keyasint,omitempty"`
}

// Visit returns nil for a job of this cluster.
func (l *Launch) Visit() *Visit {
	if l.Batch == nil {
		return nil
	}
	return l.Batch.Visit
}

// SentByRoot reports whether the job runs on the node that root has named for it.
func SentByRoot(r *jobstate.Job) bool { return r.Local.Named && r.Spec.UID == 0 && r.Moves == 0 }

// StoredLaunch returns the launch specification of the incarnation that waits in r.
func StoredLaunch(r *jobstate.Job) (Launch, error) {
	var l Launch
	if err := wire.Unmarshal(r.Spec.Again, &l); err != nil {
		return l, errs.Wrap(err, "restart", fmt.Sprintf("job %d", r.ID))
	}
	if l.Restart == nil || !l.Detach || len(l.Program.Argv) == 0 {
		return l, errs.E(errs.Corrupt, "restart", fmt.Sprintf("job %d", r.ID), "the job's stored launch specification is invalid")
	}
	l.Incarnation, l.Receipt, l.Pinned = r.Incarnation, r.Receipt, false
	if l.From != nil {
		l.From.Force = nil // that was said of what others had seen then
	}
	return l, nil
}

// VolumeOwner returns the cluster UID whose volumes and rights a job's mounts use.
func VolumeOwner(l *Launch) uint32 {
	if l.Replica != nil && l.Replica.Owner == 0 {
		return 0
	}
	return l.UID
}

// SSHAgentVariable names the socket of the SSH agent in a job's environment.
const SSHAgentVariable = "SSH_AUTH_SOCK"

// IsLethal reports whether a signal ends a job even while the job is frozen or waits to restart.
func IsLethal(signal int) bool {
	switch syscall.Signal(signal) {
	case syscall.SIGKILL, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT:
		return true
	}
	return false
}
